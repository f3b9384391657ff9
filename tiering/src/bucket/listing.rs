//! One page of an S3 listing. Pure.

use rusty_s3::actions::ListObjectsV2;

use super::{Cause, Fault};

const ROOT: &str = "<ListBucketResult";
const AMAZONS_ROOT: &str = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";

/// The keys of a page that begins behind `after`, and the token of the next page.
pub(super) fn parse(text: &str, after: &str) -> Result<(Vec<String>, Option<String>), Fault> {
    let refused = |why: &str| Fault::new(Cause::Refused, why);
    // The parser knows only Amazon's namespace. Google has another, and some servers have none.
    let content = text.split_once(ROOT).and_then(|(_, rest)| Some(&rest[rest.find('>')?..]));
    let page = content.map(|it| ListObjectsV2::parse_response(&format!("{AMAZONS_ROOT}{it}")));
    let page = page.and_then(Result::ok).ok_or(refused("the response is no listing of S3"))?;
    let keys = Vec::from_iter(page.contents.into_iter().map(|it| it.key));
    let next = page.next_continuation_token.filter(|token| !token.is_empty());
    // A part that passed for the whole would cost a restore its newest seals.
    if next.is_none() && text.contains("<IsTruncated>true<") {
        return Err(refused("the server cuts a listing short, and does not know ListObjectsV2"));
    }
    // Amazon compares whole keys. SeaweedFS goes directory by directory, so `a/` precedes `a-b/`. Within one directory they agree.
    let all = || std::iter::once(after).chain(keys.iter().map(String::as_str));
    if !all().is_sorted_by(|a, b| a < b)
        && !all().is_sorted_by(|a, b| a.split('/').lt(b.split('/')))
    {
        return Err(refused("the server does not list keys in their order from a given one on"));
    }
    Ok((keys, next))
}

#[test]
fn a_listing_may_have_any_namespace_and_must_be_whole() {
    let page = |attribute: &str, content: &str| {
        let keys = "<Contents><Key>a</Key></Contents><Contents><Key>b</Key></Contents>";
        format!("<?xml version='1.0'?>{ROOT}{attribute}>{content}{keys}</ListBucketResult>")
    };
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
    for attribute in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'", &AMAZONS_ROOT[17..]] {
        let keys = || vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(parse(&page(attribute, ""), ""), Ok((keys(), None)));
        assert_eq!(parse(&page(attribute, more), ""), Ok((keys(), Some("t".into()))));
    }
    assert!(parse(&page("", "<IsTruncated>true</IsTruncated>"), "").is_err());
    assert!(parse(&page("", ""), "a").is_err() && parse("<html></html>", "").is_err());
}

#[test]
fn keys_may_come_in_either_order_but_not_in_none() {
    let is_taken = |after: &str, keys: &[&str]| {
        let keys = keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>"));
        parse(&format!("{ROOT}>{}</ListBucketResult>", String::from_iter(keys)), after).is_ok()
    };
    assert!(is_taken("", &["prod-dr/1", "prod/1"]) && is_taken("", &["prod/1", "prod-dr/1"]));
    assert!(is_taken("prod/~", &["prod-dr/1"]) && is_taken("prod-dr/~", &["prod/1"]));
    assert!(
        !is_taken("", &["prod/2", "prod/1"]) && !is_taken("", &["prod/1", "prod-dr/1", "prod/2"])
    );
}
