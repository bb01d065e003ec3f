//! Verifies the client certificates that a tenant cluster has signed. Only its host name asks for one.

use hanse_api::Timestamp;
use hanse_api::access::{GROUP_AUTHENTICATED, Principal};
use hanse_api::fleet::intent::Authority;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_crypto::pki::load_certs;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::time::Duration;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, X509Certificate, X509Name};

/// Time by which kube-controller-manager backdates every certificate. Neither a request nor a flag can change it.
const KUBERNETES_BACKDATE: Duration = Duration::from_secs(300);
/// Maximum size in bytes of a certificate. It bounds the names that each request carries.
const MAX_BYTES: usize = 8 << 10;
/// Prefix of a certificate's user in the audit log. A tenant cluster can sign any name, and that of a Hanse user has no
/// colon.
const AUDIT_PREFIX: &str = "certificate:";

/// A verified client certificate.
#[derive(Clone, Debug)]
pub struct TenantCertificate {
    /// Its common name as the user, and its organizations as the groups. They may be reserved.
    pub subject: Principal,
    /// Time at which it was signed, rounded down to a second.
    pub issued: Timestamp,
    pub(super) expires: Timestamp,
    /// Serial number of the authority that has signed it.
    pub(super) authority: u64,
}

impl TenantCertificate {
    /// Verifies that one of the `trusted` CAs has signed `der` for a client, and that it is valid at `now`. Kubernetes
    /// signs no intermediate CAs, so there is no chain.
    pub(super) fn verify(der: &CertificateDer<'_>, trusted: &[Authority], now: Timestamp) -> ApiResult<Self> {
        if der.len() > MAX_BYTES {
            return Err(rejected(&format!("is larger than {MAX_BYTES} bytes")));
        }

        let (_, parsed) = X509Certificate::from_der(der).map_err(|_| rejected("cannot be parsed"))?;
        let from_seconds = |seconds: i64| Timestamp::from_millis(seconds.saturating_mul(1000));
        let not_before = from_seconds(parsed.validity().not_before.timestamp());
        let expires = from_seconds(parsed.validity().not_after.timestamp());
        if now < not_before {
            return Err(rejected(&format!("is not valid before {not_before}")));
        }
        if now > expires {
            return Err(rejected(&format!("expired at {expires}")));
        }

        let is_issuer = |authority: &&Authority| {
            let cas = load_certs(&authority.ca.cert);
            cas.is_ok_and(|cas| cas.iter().any(|ca| is_client_of(der, ca, now).is_ok()))
        };
        let issuer = trusted.iter().find(is_issuer);
        let issuer = issuer.ok_or_else(untrusted)?;
        let subject = principal(parsed.subject());
        Ok(Self {
            subject: subject.ok_or_else(|| rejected("has an empty or malformed common name or organization"))?,
            issued: not_before.plus(KUBERNETES_BACKDATE),
            expires,
            authority: issuer.serial,
        })
    }

    /// Returns its holder as the audit log names them. The groups are left out, because audit rules match on them.
    pub(super) fn audited_as(&self) -> Principal {
        Principal {
            user: format!("{AUDIT_PREFIX}{}", self.subject.user),
            groups: vec![GROUP_AUTHENTICATED.to_owned()],
            ..Principal::default()
        }
    }
}

fn is_client_of(der: &CertificateDer<'_>, ca: &CertificateDer<'_>, now: Timestamp) -> Result<(), webpki::Error> {
    let anchors = [anchor_from_trusted_cert(ca)?];
    let time = UnixTime::since_unix_epoch(now.since(Timestamp::from_millis(0)));
    let usage = KeyUsage::client_auth();
    let certificate = EndEntityCert::try_from(der)?;
    certificate.verify_for_usage(ALL_VERIFICATION_ALGS, &anchors, &[], time, usage, None, None)?;
    Ok(())
}

/// Returns the identity that kube-apiserver would take from `subject`, unless a header would alter one of its names.
fn principal(subject: &X509Name<'_>) -> Option<Principal> {
    let text = |attribute: &AttributeTypeAndValue<'_>| {
        let text = attribute.as_str().ok()?;
        let is_intact = !text.is_empty() && text.trim() == text && !text.contains(char::is_control);
        is_intact.then(|| text.to_owned())
    };

    let user = text(subject.iter_common_name().last()?)?;
    let mut groups: Vec<String> = subject.iter_organization().map(text).collect::<Option<_>>()?;
    groups.push(GROUP_AUTHENTICATED.to_owned());
    Some(Principal {
        user,
        groups,
        ..Principal::default()
    })
}

/// Returns the 401 for a certificate that no current CA of the tenant cluster has signed.
pub(super) fn untrusted() -> Box<Status> {
    rejected(
        "was not issued to a client by a current CA of this tenant cluster, as after a compromise or another rotation \
         of its credentials (`hanse tenant credentials NAME` shows the latest)",
    )
}

fn rejected(reason: &str) -> Box<Status> {
    let message = format!("the client certificate {reason}; let the tenant cluster sign a new one");
    Box::new(Status::new(Reason::Unauthorized, message))
}
