//! The meaning of an S3 error. Pure.

use std::time::Duration;

use super::{Cause, Fault};

/// Some servers take no signature whose time lies further ahead. Amazon allows 15 minutes.
const SKEW_MAX: Duration = Duration::from_secs(5 * 60);

/// The fault of a request for `key`. `skew` is the distance between the server's clock and this machine's, if known.
///
/// Only the code of an error is shown. Its other parts may have the key's id and the signature.
pub(super) fn fault(status: u16, text: &str, key: &str, skew: Option<Duration>) -> Fault {
    let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
    let code = String::from_iter(
        code.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '.').take(64),
    );
    let (cause, meaning) = match (status, &*code) {
        (_, "NoSuchBucket") => (Cause::NoBucket, "the bucket does not exist".into()),
        (404, "NoSuchKey") => (Cause::Missing, format!("the object {key} does not exist")),
        (416, _) => (Cause::Damaged, format!("the object {key} is too short")),
        (_, "InvalidObjectState") => (
            Cause::Archived,
            format!("the object {key} is archived, and must be brought back before it can be read"),
        ),
        (400, code) if code.starts_with("KMS.") && !code.contains("Throttling") => {
            (Cause::Refused, "the server cannot use the KMS key".into())
        }
        (_, "InvalidAccessKeyId") => {
            (Cause::Denied, "the server does not know the access key".into())
        }
        (_, "SignatureDoesNotMatch") => (Cause::Denied, "the secret key is wrong".into()),
        // A signed URL that is out of its time is mostly answered with a plain `AccessDenied`.
        (400 | 401 | 403, code)
            if code == "RequestTimeTooSkewed" || skew.is_some_and(|it| it > SKEW_MAX) =>
        {
            let by = skew.map(|it| format!(" by {} s", it.as_secs())).unwrap_or_default();
            (Cause::WrongClock, format!("this machine's clock differs from the server's{by}"))
        }
        (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired") => {
            (Cause::Denied, "the session token has expired or is wrong".into())
        }
        (401 | 403, _) => (Cause::Denied, "the keys lack a permission".into()),
        (429, _) | (503, "SlowDown" | "SlowDownRead" | "SlowDownWrite" | "TooManyRequests") => {
            (Cause::Throttled, "the server asks for fewer requests".into())
        }
        (507, _) => (Cause::Refused, "the server has no room".into()),
        (501, _) => (Cause::Refused, "the server lacks a feature, such as the encryption".into()),
        (500.., _) => (Cause::Unreachable, "the server fails".into()),
        (300..=399, _) | (_, "AuthorizationQueryParametersError") => {
            (Cause::Refused, "the bucket has another region or endpoint".into())
        }
        _ => (Cause::Refused, String::from("the server refuses")),
    };
    Fault::new(cause, format!("{meaning} ({})", format!("{status} {code}").trim_end()))
}

#[test]
fn a_refusal_shows_its_code_alone() {
    let text =
        "<Error><Code>SignatureDoesNotMatch</Code><AWSAccessKeyId>AKIA</AWSAccessKeyId></Error>";
    let expected = Fault::new(Cause::Denied, "the secret key is wrong (403 SignatureDoesNotMatch)");
    assert_eq!(fault(403, text, "k", None), expected);
    let of_kms = fault(400, "<Code>KMS.DisabledException</Code>", "k", None);
    assert_eq!(of_kms.message, "the server cannot use the KMS key (400 KMS.DisabledException)");
    let causes = [(503, "<Code>SlowDown<"), (503, ""), (404, "<html>"), (404, "<Code>NoSuchKey<")];
    let causes = causes.map(|(status, text)| fault(status, text, "k", None).cause);
    assert_eq!(causes, [Cause::Throttled, Cause::Unreachable, Cause::Refused, Cause::Missing]);
}

#[test]
fn a_wrong_clock_and_an_archived_object_are_no_lacking_permission() {
    let cause = |code: &str, skew| {
        fault(403, &format!("<Code>{code}<"), "k", Some(Duration::from_secs(skew))).cause
    };
    assert_eq!(
        [cause("AccessDenied", 2), cause("AccessDenied", 1_000), cause("InvalidObjectState", 2)],
        [Cause::Denied, Cause::WrongClock, Cause::Archived]
    );
}
