//! The encodings that no type declares, as every release sends them (docs/TESTING.md#frozen-formats).

use crate::error_code::Code;
use crate::frame::{self, Kind};
use crate::wire::{RequestHead, Target};
use bytes::BytesMut;
use http::{HeaderMap, HeaderValue, Method};

#[test]
fn frames_keep_their_bytes() {
    let mut headers = HeaderMap::new();
    headers.insert("accept", HeaderValue::from_static("*/*"));
    let head = RequestHead {
        request_id: "r".to_owned(),
        target: Target::Tenant { id: "t".to_owned() },
        project: "p".to_owned(),
        assertion: vec![0xff],
        method: Method::GET,
        path_and_query: "/api".parse().unwrap(),
        headers,
        upgrade: true,
    };

    let mut stream = BytesMut::new();
    head.put(&mut stream).unwrap();
    frame::put(Kind::Data, b"body", &mut stream).unwrap();

    let expected = b"\x01\0\0\0\x28\
        \x0a\x01r\x12\x01t\x1a\x01\xff\x22\x03GET\x2a\x04/api\x32\x0d\x0a\x06accept\x12\x03*/*\x38\x01\x42\x01p\
        \x04\0\0\0\x04body";
    assert_eq!(stream, expected.as_slice());
}

#[test]
fn targets_keep_their_names() {
    let id = || "a".to_owned();
    for (name, target) in [
        ("", Target::Cluster),
        ("a", Target::Tenant { id: id() }),
        ("token/a", Target::TenantWithToken { id: id() }),
        ("logs/a", Target::Logs { id: id() }),
        ("gpus/", Target::GpuSamples),
        ("adoption/a", Target::AdoptionPlan { namespace: id() }),
    ] {
        assert_eq!(target.to_wire(), name);
        assert_eq!(Target::from_wire(name.to_owned()), target);
    }
}

#[test]
fn error_codes_keep_their_numbers() {
    for (number, code) in [
        (0, Code::None),
        (0x10, Code::NotDialed),
        (0x11, Code::UpstreamReset),
        (0x12, Code::PolicyDenied),
        (0x13, Code::Draining),
        (0x14, Code::Deadline),
        (0x15, Code::Cancelled),
        (0x16, Code::Malformed),
        (0x17, Code::TooLarge),
        (0x18, Code::Busy),
        (0x19, Code::NoLeader),
        (0x20, Code::Superseded),
        (0x21, Code::Unresponsive),
        (0x22, Code::Revoked),
    ] {
        assert_eq!(Code::from_number(number), code);
    }
}
