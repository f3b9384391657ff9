//! Requests and responses of HTTP/1.1 (RFC 9112), without IO.

use std::net::SocketAddr;
use std::sync::OnceLock;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use security::Principal;

/// The content type of a schema registry.
pub(crate) const REGISTRY_JSON: &str = "application/vnd.schemaregistry.v1+json";
/// Longest head of a request, in bytes.
pub(super) const HEAD_BYTES_MAX: usize = 16 << 10;
/// Most header lines.
pub(super) const HEADERS_MAX: usize = 64;
/// Longest body of a request, in bytes. The reset of 10,000 partitions fits.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The same for the form that produces a record of up to 256 KiB. A form encodes punctuation in three bytes, and a
/// line break in six.
const RECORD_BODY_BYTES_MAX: usize = 1_600 << 10;
/// Most fields of a form that are read. Each takes fifty times the two bytes that it needs.
const FIELDS_MAX: usize = 128 << 10;

pub(super) fn check_method(method: &str) -> Result<(), Response> {
    match method {
        "GET" | "HEAD" | "POST" => Ok(()),
        _ => Err(Response::wrong_method("GET, HEAD, POST")),
    }
}

pub(super) fn check_body_length(target: &str, bytes: usize) -> Result<(), Response> {
    let (max, why) = match target {
        "/topics/produce" => (
            RECORD_BODY_BYTES_MAX,
            "the record is too large for this form, and was not stored; use ringbolt produce",
        ),
        _ => (BODY_BYTES_MAX, "the form is too large; use the command line"),
    };
    if bytes <= max { Ok(()) } else { Err(Response::text(413, why)) }
}

/// A whole request.
pub(crate) struct Request {
    /// On the admin listener, GET, HEAD or POST.
    pub method: String,
    /// The target without its query.
    pub path: String,
    /// The query, without its question mark.
    pub query: String,
    pub body: Vec<u8>,
    /// The principal of the client's certificate, or why it has none. Without a certificate, it is anonymous.
    pub certificate: Result<Principal, String>,
    /// The client's address.
    pub peer: SocketAddr,
    headers: Vec<(String, Vec<u8>)>,
    /// Read by the thread that answers, not by the one that all requests share.
    fields: OnceLock<Vec<(String, String)>>,
}

impl Request {
    pub(super) fn new<'h>(
        method: &str,
        target: &str,
        headers: impl Iterator<Item = (&'h str, &'h [u8])>,
        body: Vec<u8>,
        peer: SocketAddr,
    ) -> Request {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Request {
            method: method.into(),
            path: path.into(),
            peer,
            headers: headers.map(|(name, value)| (name.into(), value.into())).collect(),
            query: query.into(),
            body,
            certificate: Ok(Principal::anonymous()),
            fields: OnceLock::new(),
        }
    }

    /// The first header of this name, in any case. A value that is no UTF-8 reads as U+FFFD.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|it| it.0.eq_ignore_ascii_case(name))?;
        Some(str::from_utf8(value).unwrap_or("\u{fffd}"))
    }

    /// The fields of a POST's form, or else of the query.
    pub(crate) fn fields(&self) -> &[(String, String)] {
        self.fields.get_or_init(|| {
            let form = if self.method == "POST" { &self.body } else { self.query.as_bytes() };
            form_urlencoded::parse(form).into_owned().take(FIELDS_MAX).collect()
        })
    }

    /// The first field of this name; empty if there is none.
    pub(crate) fn field(&self, name: &str) -> &str {
        self.fields().iter().find(|it| it.0 == name).map_or("", |it| &it.1)
    }
}

/// A whole response.
#[derive(Debug)]
pub(crate) struct Response {
    status: u16,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: String,
}

impl Response {
    /// A response whose body has the content type `kind`.
    pub(crate) fn new(status: u16, kind: &str, body: impl Into<String>) -> Response {
        Response { status, headers: Vec::new(), body: body.into() }.with("Content-Type", kind)
    }

    /// One line of plain text.
    pub(crate) fn text(status: u16, line: &str) -> Response {
        Response::new(status, "text/plain; charset=utf-8", format!("{line}\n"))
    }

    /// A response of the schema registry.
    pub(crate) fn registry(status: u16, body: String) -> Response {
        Response::new(status, REGISTRY_JSON, body)
    }

    /// One of its refusals. Some clients fail at any other body.
    pub(crate) fn registry_error(status: u16, error_code: u32, message: &str) -> Response {
        Response::registry(
            status,
            serde_json::json!({ "error_code": error_code, "message": message }).to_string(),
        )
    }

    pub(super) fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// The refusal of all methods but the `allowed` ones.
    pub(crate) fn wrong_method(allowed: &str) -> Response {
        Response::text(405, &format!("use one of {allowed}")).with("Allow", allowed)
    }

    /// Adds a header. The value loses its control characters.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Response {
        let value = HeaderValue::try_from(value.replace(char::is_control, ""));
        self.headers.extend(HeaderName::try_from(name).ok().zip(value.ok()));
        self
    }

    pub(super) fn into_hyper(self) -> hyper::Response<String> {
        let Response { status, headers, body } = self.with("X-Content-Type-Options", "nosniff");
        let mut response = hyper::Response::new(body);
        *response.status_mut() =
            StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.headers_mut().extend(headers);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_that_all_requests_share_reads_no_form() {
        let request =
            Request::new("GET", "/?a=b", [].into_iter(), Vec::new(), ([127, 0, 0, 1], 1).into());
        assert!(request.fields.get().is_none());
    }
}
