//! An upgraded agent must find the files of the processes that it adopts (docs/TESTING.md#frozen-formats).

use hanse_agent::paths::{Layout, Slot};
use std::path::Path;

#[test]
fn files_keep_their_paths() {
    let layout = Layout::new(Path::new("/data"));
    let tenant = layout.tenant("a");
    let isolated = layout.clone().with_shared_dir(Path::new("/shared"));

    for (path, expected) in [
        (layout.intent_store(), "/data/intent.json"),
        (layout.ports(), "/data/ports.json"),
        (layout.releases(), "/data/releases"),
        (layout.downloads(), "/data/kubernetes"),
        (layout.shared_link(), "/data/shared"),
        (layout.audit_log("a"), "/data/audit/a.log"),
        (layout.socket("a"), "/data/s/ca978112ca1b.sock"),
        (tenant.configs(), "/data/tenants/a/config.json"),
        (tenant.epoch(), "/data/tenants/a/epoch"),
        (tenant.cgroup_record(), "/data/tenants/a/cgroup.json"),
        (tenant.run(), "/data/tenants/a/run"),
        (tenant.pki(), "/data/tenants/a/pki"),
        (tenant.conf(), "/data/tenants/a/conf"),
        (tenant.with_slot(Slot::B).conf(), "/data/tenants/a/conf-b"),
        (isolated.tenant("a").pki(), "/shared/tenants/ca978112ca1b/pki"),
        (isolated.socket("a"), "/shared/tenants/ca978112ca1b/ca978112ca1b.sock"),
    ] {
        assert_eq!(path, Path::new(expected));
    }
}
