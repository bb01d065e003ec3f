//! What a pod counts for.

use super::{container, cpu_entry, encode, pod_key, requests};
use crate::usage::{Container, ContainerStatus, Pod, PodSpec, PodStatus, unspecified, usage};
use bytes::Bytes;
use hanse_api::access::quota::CountedResource;
use std::collections::BTreeSet;

/// Returns a pod with two containers of 1 and 2 CPUs, after `change`.
fn changed(change: impl FnOnce(&mut PodSpec, &mut PodStatus)) -> Bytes {
    let mut spec = PodSpec::default();
    let mut status = PodStatus::default();
    spec.containers = vec![container("1"), container("2")];
    spec.containers[0].name = Bytes::from_static(b"first");
    change(&mut spec, &mut status);
    let spec = Some(spec);
    let status = Some(status);
    encode(&Pod { spec, status })
}

fn sidecar(cpu: &str) -> Container {
    Container {
        restart_policy: Bytes::from_static(b"Always"),
        ..container(cpu)
    }
}

fn allocated(cpu: &str) -> Vec<ContainerStatus> {
    vec![ContainerStatus {
        name: Bytes::from_static(b"first"),
        allocated: cpu_entry(cpu),
        resources: None,
    }]
}

#[test]
fn pod_counts_as_in_kubernetes() {
    let init = |containers: Vec<Container>| changed(|spec, _| spec.init_containers = containers);
    let phase = |phase: &'static [u8]| changed(|_, status| status.phase = Bytes::from_static(phase));
    for (case, pod, expected) in [
        ("containers add up", changed(|_, _| {}), "3 1 1"),
        ("small init container", init(vec![container("2")]), "3 1 1"),
        (
            "largest init container",
            init(vec![container("5"), container("4")]),
            "5 1 1",
        ),
        ("sidecar, then init", init(vec![sidecar("1"), container("5")]), "6 1 1"),
        ("init, then sidecar", init(vec![container("5"), sidecar("1")]), "5 1 1"),
        ("sidecar keeps running", init(vec![sidecar("500m")]), "3500m 1 1"),
        ("overhead", changed(|spec, _| spec.overhead = cpu_entry("1")), "4 1 1"),
        ("pod level", changed(|spec, _| spec.resources = requests("8")), "8 1 1"),
        (
            "shrinking",
            changed(|_, status| status.containers = allocated("4")),
            "6 1 1",
        ),
        (
            "forged status",
            changed(|_, status| status.containers = allocated("-4")),
            "3 1 1",
        ),
        ("finished", phase(b"Succeeded"), "0 0 1"),
        ("not UTF-8", phase(b"\xff"), "3 1 1"),
    ] {
        let amounts = usage(CountedResource::PODS, &pod_key("a"), &pod).unwrap();
        let amount = |name: &str| amounts.get(name).copied().unwrap_or_default().to_string();
        assert_eq!(
            ["requests.cpu", "pods", "count/pods"].map(amount).join(" "),
            expected,
            "{case}"
        );
    }
}

#[test]
fn pod_that_a_vcluster_does_not_sync_counts_whatever_its_phase() {
    use crate::usage::{Envelope, MAGIC};
    use prost::Message as _;
    let finished = changed(|_, status| status.phase = Bytes::from_static(b"Succeeded"));
    let pod = Envelope::decode(finished.slice(MAGIC.len()..)).unwrap().raw;
    // The field `metadata`, with one label.
    let metadata = b"\x0a\x25\x5a\x23\x0a\x1evcluster.loft.sh/controlled-by\x12\x01x";
    let raw = [&metadata[..], &pod].concat().into();
    let value = [MAGIC, &Envelope { raw }.encode_to_vec()].concat().into();
    let amounts = usage(CountedResource::PODS, &pod_key("a"), &value).unwrap();
    assert_eq!(amounts["requests.cpu"].to_string(), "3");
}

#[test]
fn every_container_must_state_what_is_limited() {
    let names: BTreeSet<String> = ["cpu", "limits.memory", "pods", "requests.nvidia.com/gpu"]
        .map(String::from)
        .into();
    assert_eq!(unspecified(&changed(|_, _| {}), &names).unwrap(), ["limits.memory"]);
    let bare = changed(|spec, _| spec.init_containers.push(Container::default()));
    assert_eq!(unspecified(&bare, &names).unwrap(), ["cpu", "limits.memory"]);
}

#[test]
fn divided_gpus_count_towards_whole_ones() {
    for (name, expected) in [
        ("nvidia.com/gpu", "14"),
        ("nvidia.com/mig-1g.10gb", "2"),
        ("nvidia.com/gpu.shared", "14"),
    ] {
        let mut main = container("14");
        main.resources.as_mut().unwrap().requests[0].name = Bytes::from(name);
        let pod = changed(|spec, _| spec.containers.push(main));
        let amounts = usage(CountedResource::PODS, &pod_key("a"), &pod).unwrap();
        assert_eq!(amounts["requests.nvidia.com/gpu"].to_string(), expected, "{name}");
        assert_eq!(amounts[&format!("requests.{name}")].to_string(), "14");
    }
}

mod e2e_fuzz {
    use super::*;
    use crate::usage::{Envelope, MAGIC};
    use prost::Message;

    #[test]
    fn stored_pods_claims_and_services() {
        let pod = changed(|spec, status| {
            (spec.init_containers, status.containers) = (vec![sidecar("100m")], allocated("2e3"));
        });
        let seed = Envelope::decode(&pod[MAGIC.len()..]).unwrap().raw;
        hanse_testkit::Fuzzer::DOCUMENT.bytes(&[seed], |input| {
            let raw = Bytes::copy_from_slice(input);
            let value = Bytes::from([MAGIC, &Envelope { raw }.encode_to_vec()[..]].concat());
            let resources = [
                CountedResource::PODS,
                CountedResource::CLAIMS,
                CountedResource::SERVICES,
            ];
            resources
                .map(|resource| usage(resource, &pod_key("a"), &value).is_ok())
                .contains(&true)
        });
    }
}
