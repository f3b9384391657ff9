//! OAUTHBEARER (RFC 7628) with signed JWTs (RFC 7519), under the settings of KIP-768. Kafka's unsigned
//! tokens are never accepted.

use std::time::Duration;

use base64::prelude::*;
use serde_json::Value;

use crate::http::Endpoint;
use crate::jaas::Entry;
use crate::jwks::KeySet;
use crate::sasl::{Failure, Step, quoted};
use crate::settings::{Scope, Wrong, items};
use crate::{Principal, scram};

/// Longest header of a token, in bytes. It is parsed before the signature is checked, so anybody can make
/// a shard do that. A chain of three certificates in `x5c` has 8 KB.
const HEADER_BYTES_MAX: usize = 16_000;

/// The `sasl.oauthbearer.*` settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OauthSettings {
    /// The address of the signers' keys.
    pub url: String,
    /// A token must name one of these audiences. Without any, it must name none, as in Kafka.
    pub audiences: Vec<String>,
    /// The issuer that a token must name; `None` only with `allow.unverified.issuer`.
    pub issuer: Option<String>,
    scopes: Vec<String>,
    scope_claim: String,
    sub_claim: String,
    skew_seconds: u64,
    pub(crate) refresh: Duration,
    pub(crate) endpoint: Endpoint,
}

impl OauthSettings {
    pub(crate) fn parse(scope: &Scope<'_>, jaas: &Entry) -> Result<OauthSettings, Wrong> {
        const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
        const ANY_ISSUER: &str = "sasl.oauthbearer.allow.unverified.issuer";
        let text = |name| scope.text(&format!("sasl.oauthbearer.{name}"));
        let number = |name| scope.number(&format!("sasl.oauthbearer.{name}"));
        let list = |name| items(text(name).unwrap_or("")).map(String::from).collect();
        let Some(endpoint) = Endpoint::parse(scope, URL, jaas)? else {
            return Err(scope.wrong(URL, "OAUTHBEARER needs it: unsigned tokens are not accepted"));
        };
        if jaas.options.keys().any(|name| name.starts_with("unsecuredValidator")) {
            return Err(jaas.wrong("write the unsecuredValidator options as sasl.oauthbearer.*"));
        }
        let issuer = text("expected.issuer").map(String::from);
        let allows_any = scope.choice(ANY_ISSUER, &[("true", true), ("false", false)])?;
        if issuer.is_none() && allows_any != Some(true) {
            let why = "OAUTHBEARER needs it, because a provider may sign the tokens of all its tenants with the \
                       same keys; set it to the claim iss of your tokens";
            return Err(scope.wrong("sasl.oauthbearer.expected.issuer", why));
        }
        Ok(OauthSettings {
            url: endpoint.url.clone(),
            audiences: list("expected.audience"),
            issuer,
            scopes: list("required.scope"),
            scope_claim: text("scope.claim.name").unwrap_or("scope").into(),
            sub_claim: text("sub.claim.name").unwrap_or("sub").into(),
            skew_seconds: number("clock.skew.seconds")?.unwrap_or(30),
            refresh: Duration::from_millis(
                number("jwks.endpoint.refresh.ms")?.unwrap_or(3_600_000),
            ),
            endpoint,
        })
    }

    /// Checks the claims of a token with a good signature. It returns the user and the expiry in ms.
    pub(crate) fn check(&self, claims: &Value, now_ms: i64) -> Result<(String, i64), String> {
        let user = claims[&self.sub_claim].as_str().filter(|user| !user.trim().is_empty());
        let user = user.ok_or_else(|| format!("the token has no claim {}", self.sub_claim))?;
        let refuse = |why: &str| Err(format!("the token of {} {why}", quoted(user)));
        let (now, skew) = (now_ms as f64 / 1000.0, self.skew_seconds as f64);
        let (Some(expiry), Some(_)) = (claims["exp"].as_f64(), claims["iat"].as_f64()) else {
            return refuse("lacks exp or iat");
        };
        if now >= expiry + skew {
            return refuse("has expired");
        }
        if claims.get("nbf").is_some_and(|at| at.as_f64().is_none_or(|at| now + skew < at)) {
            return refuse("is not valid yet");
        }
        if self.issuer.as_ref().is_some_and(|issuer| claims["iss"] != **issuer) {
            return refuse("is not from sasl.oauthbearer.expected.issuer");
        }
        let is_for_us = match claims.get("aud") {
            Some(named) => texts(named).any(|it| self.audiences.iter().any(|ours| ours == it)),
            None => self.audiences.is_empty(),
        };
        if !is_for_us {
            return refuse("is not for sasl.oauthbearer.expected.audience");
        }
        let end = if now < expiry { expiry } else { expiry + skew };
        Ok((user.into(), (end * 1000.0) as i64))
    }
}

/// A claim that is one text or a list of them.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    claim.as_array().into_iter().flatten().chain([claim]).filter_map(Value::as_str)
}

/// Checks the tokens of one listener.
pub(crate) struct Validator {
    pub settings: OauthSettings,
    pub keys: KeySet,
}

impl Validator {
    pub(crate) fn load(settings: &OauthSettings) -> Result<Validator, String> {
        Ok(Validator { settings: settings.clone(), keys: KeySet::load(settings)? })
    }

    /// Checks the client's first message. Its extensions (KIP-342) are ignored.
    pub(crate) fn admit(&self, message: &str, now_ms: i64) -> Result<Step, Failure> {
        let failure = |status: &str, why: &str| Failure {
            for_client: format!("{{\"status\":\"{status}\"}}"),
            for_log: format!("OAUTHBEARER: {why}"),
        };
        let invalid = |why: String| failure("invalid_token", &why);
        let parse = || {
            let (act_as, rest) = scram::gs2(message)?;
            let mut pairs = rest.strip_prefix('\x01')?.strip_suffix("\x01\x01")?.split('\x01');
            let (scheme, jwt) =
                pairs.find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then_some((act_as, jwt.trim()))
        };
        let (act_as, jwt) = parse().ok_or_else(|| invalid("the message is malformed".into()))?;
        let claims = self.claims(jwt).map_err(invalid)?;
        let (user, expiry) = self.settings.check(&claims, now_ms).map_err(invalid)?;
        if !act_as.is_empty() && act_as != user {
            return Err(invalid(format!("user {} asked to act as another", quoted(&user))));
        }
        let granted = || texts(&claims[&self.settings.scope_claim]).flat_map(|it| it.split(' '));
        if let Some(scope) = self.settings.scopes.iter().find(|it| !granted().any(|has| has == *it))
        {
            let why = format!("the token of {} lacks the scope {scope}", quoted(&user));
            return Err(failure("insufficient_scope", &why));
        }
        let principal = Principal::of_user(&user);
        Ok(Step::Done { token: Vec::new(), principal, expires_ms: Some(expiry) })
    }

    /// The claims of a JWS (RFC 7515 §5.2). They are parsed only after the signature is checked.
    fn claims(&self, jwt: &str) -> Result<Value, String> {
        const MALFORMED: &str = "the token is not a signed JWT";
        let bytes = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED);
        let json = |part| serde_json::from_slice::<Value>(&bytes(part)?).map_err(|_| MALFORMED);
        let (signed, signature) = jwt.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signed.split_once('.').ok_or(MALFORMED)?;
        if header.len() > HEADER_BYTES_MAX {
            return Err(format!("the token's header exceeds {HEADER_BYTES_MAX} bytes"));
        }
        let header = json(header)?;
        if header.get("crit").is_some() {
            return Err("the token has critical extensions".into());
        }
        let (algorithm, id) = (header["alg"].as_str().ok_or(MALFORMED)?, header["kid"].as_str());
        self.keys.verify(algorithm, id, signed.as_bytes(), &bytes(signature)?)?;
        Ok(json(claims)?)
    }
}
