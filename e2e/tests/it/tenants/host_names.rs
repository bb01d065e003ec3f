//! Follows docs/guides/host-names.md, through the load balancer.

use super::{status, uid};
use crate::deploy::read;
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, guide};
use hanse_testkit::blocking::eventually;

#[test]
fn client_certificate_works_at_the_host_name_only_while_it_is_allowed() -> Result<()> {
    let admin = Installation::shared("host-names")?;
    let owner = admin.add_user("host-names-owner", "user")?;
    let blocks = guide::blocks(&read("docs/guides/host-names.md"));
    for block in &blocks {
        owner.run(&block.script)?;
    }
    let name = format!("{}.tenants.localhost", uid(&owner, "ci")?);
    owner.run(&format!("grep -F https://{name}:8443 ci.kubeconfig"))?;
    let kubectl = format!("kubectl --kubeconfig ci.kubeconfig --server $HANSE_URL --tls-server-name {name}");
    let list = format!("{kubectl} get --raw /api/v1/namespaces/default/configmaps");
    let rejected = |error: &str| eventually(error, || ensure_fails(owner.run(&list), error));
    let configure = |section: &str| {
        owner.write("vcluster.yaml", format!("controlPlane:\n  hostName: {section}"))?;
        owner.hanse("update ci -f vcluster.yaml")
    };
    owner.wait_for(&list)?;

    // The tenant cluster's administrators can make its own CA sign any name.
    owner.wait_for(r"kubectl get configmap kube-root-ca.crt -o 'jsonpath={.data.ca\.crt}' > tenant-ca.crt")?;
    let with_tenant_ca = format!("{list} --certificate-authority tenant-ca.crt");
    ensure_fails(owner.run(&with_tenant_ca), "unknown authority")?;

    ensure_fails(owner.run(&format!("{kubectl} get secrets")), r#"User "robot" cannot"#)?;
    owner.run(&format!("{kubectl} auth whoami | grep 'Username *robot'"))?;
    ensure_fails(
        owner.run(&format!("{kubectl} get secrets --as eve")),
        "cannot impersonate",
    )?;

    let token = "--token $(kubectl create token default)";
    owner.run(&format!(
        "{kubectl} {token} auth whoami | grep system:serviceaccount:default:default"
    ))?;

    // This is the load balancer's own address, which must not stand in for the client's.
    let balancer = owner.url().replace("https://", "").replace(".1:8443", ".2");
    let watch = format!("{list}?watch=true > events || true; touch ended");
    owner.run(&format!("({watch}) > /dev/null 2>&1 &"))?;
    owner.wait_for("test -s events -a ! -e ended")?;
    configure(&format!("{{enabled: true, allowedSources: [{balancer}]}}"))?;
    owner.wait_for("test -e ended")?;
    rejected("tls: access denied")?;
    owner.run("kubectl get configmaps")?;

    configure("{enabled: false}")?;
    rejected("tls: unrecognized name")?;
    eventually("no URL", || {
        ensure_fails(owner.hanse("connect ci --direct"), "has no host name")
    })?;
    configure("{enabled: true}")?;
    owner.wait_for(&list)?;

    owner.run("kubectl delete rolebinding robot")?;
    rejected(r#"User "robot" cannot"#)?;
    configure("{enabled: true}\n  distro: {k8s: {controllerManager: {extraArgs: [--cluster-signing-duration=1h]}}}")?;
    eventually("a certificate that expires sooner than it asks to", || {
        owner.run("kubectl delete --ignore-not-found csr/robot rolebinding/robot")?;
        owner.run(&blocks[1].script)?;
        owner.run("(openssl x509 -in robot.crt -checkend 3700 || true) | grep 'will expire'")
    })?;

    owner.hanse("sleep ci")?;
    owner.wait_for(&format!("{kubectl} auth whoami"))?;
    ensure!(status(&owner, "ci")?["sleep"]["lastWake"]["user"] == "certificate:robot");

    admin.hanse("member remove --user host-names-owner")?;
    rejected("this credential is revoked")?;
    admin.hanse("delete ci --yes")?;
    rejected("tls: unrecognized name")?;
    admin.finish()
}
