//! A tenant's write workload and its transport to the store.

use bytes::Bytes;
use hanse_consensus::ReplicatedStore;
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Access, Store, StoreError};
use std::sync::Arc;
use tokio::runtime::Handle;
use tonic::transport::Channel;

/// Builds a value that resembles a Kubernetes Lease in size and compressibility, because the engine compresses its
/// files.
fn lease(name: &str, n: u64) -> String {
    // SplitMix64, so that UIDs look random.
    let mixed = |salt: u64| {
        let z = (n + salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb)
    };
    let uid = format!("{:016x}{:016x}", mixed(1), mixed(2));
    format!(
        r#"{{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{{"name":"{name}","namespace":"kube-node-lease","uid":"{uid}"}},"spec":{{"holderIdentity":"{name}","leaseDurationSeconds":40,"renewTime":"2026-01-02T03:04:05.{n:06}Z"}}}}"#
    )
}

#[derive(Clone)]
pub(crate) enum Transport {
    /// Direct calls, as from a tunnel. Each call is a task.
    InProcess(Arc<ReplicatedStore>),
    /// gRPC calls, made on the given async runtime.
    Grpc(KvClient<Channel>, Handle),
}

#[derive(Clone)]
pub(crate) struct Tenant {
    pub(crate) name: String,
    pub(crate) transport: Transport,
}

impl Tenant {
    /// Writes `value`, or else the `n`th lease. Returns false if the write was rejected with "too many requests".
    pub(crate) async fn put(&self, key: String, n: u64, value: Option<Bytes>) -> bool {
        let put = pb::PutRequest {
            value: value.unwrap_or_else(|| lease(&key, n).into()),
            key: key.into(),
            ..Default::default()
        };
        let op = pb::RequestOp {
            request: Some(Request::RequestPut(put)),
        };
        let txn = pb::TxnRequest {
            success: vec![op],
            ..Default::default()
        };

        let rejection = match self.transport.clone() {
            Transport::InProcess(store) => {
                let access = Access::tenant(&self.name);
                let work = async move { store.txn(&access, txn).await };
                tokio::spawn(work).await.unwrap().err().map(|error| error.status())
            }
            Transport::Grpc(mut client, runtime) => {
                runtime.spawn(async move { client.txn(txn).await }).await.unwrap().err()
            }
        };

        let Some(rejection) = rejection else { return true };
        assert_eq!(
            rejection.message(),
            StoreError::Overloaded.status().message(),
            "{}",
            self.name
        );
        false
    }
}
