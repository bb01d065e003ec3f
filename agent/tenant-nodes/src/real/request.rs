//! Reads the names in a kubelet's certificate signing request (RFC 2986).
//!
//! The agent approves a request, but kube-controller-manager parses it again to sign it. A request is therefore
//! accepted only if encoding the names that were read yields the same bytes. Nothing can hide where two parsers differ.

use std::net::IpAddr;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509CertificationRequest};

/// Maximum size of a request in PEM. A kubelet's has about 500 bytes.
const MAX_PEM_BYTES: usize = 8 << 10;

// DER tags (X.690), and the encoded object identifiers of RFC 5280 and RFC 2985.
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const ATTRIBUTES: u8 = 0xa0;
const VERSION: &[u8] = &[0x02, 0x01, 0x00];
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const ORGANIZATION: &[u8] = &[0x55, 0x04, 0x0a];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e];

/// Everything that a request asks to have certified, besides its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) common_names: Vec<String>,
    pub(super) organizations: Vec<String>,
    pub(super) dns: Vec<String>,
    pub(super) ips: Vec<IpAddr>,
}

/// Encodes one DER element of less than 64 KiB.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = match content.len().to_be_bytes() {
        [.., 0, low] if low < 0x80 => vec![tag, low],
        [.., 0, low] => vec![tag, 0x81, low],
        [.., high, low] => vec![tag, 0x82, high, low],
    };
    bytes.extend_from_slice(content);
    bytes
}

/// Encodes a sequence of an object identifier and an element.
fn typed(id: &[u8], tag: u8, content: &[u8]) -> Vec<u8> {
    element(SEQUENCE, &[element(OBJECT_ID, id), element(tag, content)].concat())
}

/// Returns the names in `pem`, or `None` if it is malformed or contains anything else.
pub(super) fn parse(pem: &[u8]) -> Option<Names> {
    if pem.len() > MAX_PEM_BYTES || std::str::from_utf8(pem).ok()?.matches("-----BEGIN").count() != 1 {
        return None;
    }
    let (_, block) = parse_x509_pem(pem).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&block.contents).ok()?;
    let info = &request.certification_request_info;

    let mut names = Names::default();
    let mut subject = Vec::new();
    for attribute in info.subject.iter_attributes() {
        let id = attribute.attr_type().as_bytes();
        let text = attribute.as_str().ok()?;
        let tag = u8::try_from(attribute.attr_value().tag().0).ok();
        let tag = tag.filter(|tag| [UTF8_STRING, PRINTABLE_STRING].contains(tag))?;

        match id {
            COMMON_NAME => names.common_names.push(text.to_owned()),
            ORGANIZATION => names.organizations.push(text.to_owned()),
            _ => return None,
        }
        subject.extend(element(SET, &typed(id, tag, text.as_bytes())));
    }

    let attributes = read_alternative_names(&request, &mut names)?;
    let subject = element(SEQUENCE, &subject);
    let attributes = element(ATTRIBUTES, &attributes);
    // The request contains nothing else if encoding the names again gives the same bytes.
    let content = [VERSION, subject.as_slice(), info.subject_pki.raw, attributes.as_slice()].concat();
    (element(SEQUENCE, &content) == info.raw).then_some(names)
}

/// Adds the DNS names and IP addresses of `request` to `names`. Returns the attributes that request exactly those.
fn read_alternative_names(request: &X509CertificationRequest<'_>, names: &mut Names) -> Option<Vec<u8>> {
    let mut encoded = Vec::new();
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(alternatives) = extension else {
            return None;
        };
        for name in &alternatives.general_names {
            match name {
                GeneralName::DNSName(dns) => {
                    names.dns.push((*dns).to_owned());
                    encoded.extend(element(DNS_NAME, dns.as_bytes()));
                }
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()?;
                    names.ips.push(ip.to_canonical());
                    encoded.extend(element(IP_ADDRESS, bytes));
                }
                _ => return None,
            }
        }
    }

    if encoded.is_empty() {
        return Some(Vec::new());
    }
    let extension = typed(ALTERNATIVE_NAMES, OCTET_STRING, &element(SEQUENCE, &encoded));
    Some(typed(EXTENSION_REQUEST, SET, &element(SEQUENCE, &extension)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    // Go's `x509.CreateCertificateRequest`, which the kubelet uses, created these.
    const CLIENT: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIHqMIGRAgEAMC8xFTATBgNVBAoTDHN5c3RlbTpub2RlczEWMBQGA1UEAxMNc3lz
dGVtOm5vZGU6YTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABA19K6h53vzTveI8
s03mup0pjcgwKJIe9TFzhggYFK0V/VXNgRfFIOd63av4QVmFtqWESpEuslar+r7y
c8plp2OgADAKBggqhkjOPQQDAgNIADBFAiEAhJc4hKNL8QdeGvRjuhBz/lbhAJbH
2nPWMLRP8NMn74cCIAt1kXl9yk93fC2Pgv1idQH9YmjUCboyS5PrnWv4ReBs
-----END CERTIFICATE REQUEST-----
";
    const SERVING: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBDzCBtgIBADAvMRUwEwYDVQQKEwxzeXN0ZW06bm9kZXMxFjAUBgNVBAMTDXN5
c3RlbTpub2RlOmEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQNfSuoed78073i
PLNN5rqdKY3IMCiSHvUxc4YIGBStFf1VzYEXxSDnet2r+EFZhbalhEqRLrJWq/q+
8nPKZadjoCUwIwYJKoZIhvcNAQkOMRYwFDASBgNVHREECzAJggFhhwTAAAIBMAoG
CCqGSM49BAMCA0gAMEUCIFq+w7puI3ACVjixHWapZEfT2KAScbs/EaC5dKspeIiY
AiEAq/G0vUeGAwfBYvmvR58SiwPjyF++VTmVT1NnsolOu1Y=
-----END CERTIFICATE REQUEST-----
";
    const TWO_NAMES: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBAjCBqQIBADBHMRUwEwYDVQQKEwxzeXN0ZW06bm9kZXMxFjAUBgNVBAMTDXN5
c3RlbTpub2RlOmExFjAUBgNVBAMTDXN5c3RlbTpub2RlOmIwWTATBgcqhkjOPQIB
BggqhkjOPQMBBwNCAAQNfSuoed78073iPLNN5rqdKY3IMCiSHvUxc4YIGBStFf1V
zYEXxSDnet2r+EFZhbalhEqRLrJWq/q+8nPKZadjoAAwCgYIKoZIzj0EAwIDSAAw
RQIgUPScaKGuQlXRmOzH6W2nFLFBGXhpRbHN/hNOQbQTc9ACIQDr+/OtvqTRt6cu
KQYCJeLQupvBocJrgsnwyfMD14412Q==
-----END CERTIFICATE REQUEST-----
";

    #[test]
    fn all_names_of_a_request_are_read() {
        let client = Names {
            common_names: vec!["system:node:a".into()],
            organizations: vec!["system:nodes".into()],
            ..Names::default()
        };
        let serving = Names {
            dns: vec!["a".into()],
            ips: vec![[192, 0, 2, 1].into()],
            ..client.clone()
        };
        assert_eq!(parse(CLIENT.as_bytes()), Some(client));
        assert_eq!(parse(SERVING.as_bytes()), Some(serving));
        let names = parse(TWO_NAMES.as_bytes()).unwrap();
        assert_eq!(names.common_names, ["system:node:a", "system:node:b"]);
    }

    #[test]
    fn request_with_a_part_that_was_not_read_is_rejected() {
        assert_eq!(parse([CLIENT, TWO_NAMES].concat().as_bytes()), None);
        let der = parse_x509_pem(TWO_NAMES.as_bytes()).unwrap().1.contents;
        let text = der.windows(13).position(|text| text == b"system:node:b").unwrap();
        // The second name is now in no set, and the parser stops reading the subject there without an error.
        let mut hidden = der;
        assert_eq!(std::mem::replace(&mut hidden[text - 11], SEQUENCE), SET);
        assert!(X509CertificationRequest::from_der(&hidden).is_ok());
        let label = "CERTIFICATE REQUEST-----";
        let pem = format!("-----BEGIN {label}\n{}\n-----END {label}\n", STANDARD.encode(hidden));
        assert_eq!(parse(pem.as_bytes()), None);
    }
}
