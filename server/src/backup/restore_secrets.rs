//! Converts the Secrets in the backup of a tenant from the keys that it had then to its current one.

use async_trait::async_trait;
use hanse_api::fleet::TenantStore;
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SecretCipher};
use hanse_runtime::BoxError;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::seal::Sealer;
use hanse_state::backup::BackupError;
use hanse_state::backup::restore_tenant::Conversion;
use hanse_state::objects::Objects;
use hanse_state::pb::KeyValue;
use std::io;

/// The conversion for one restore.
pub(crate) struct SecretConversion {
    tenant: String,
    objects: Objects,
    sealer: Sealer,
    rng: SharedRng,
    source: SecretCipher,
    target: SecretCipher,
    /// The copies of the current keys, until their place in the order of the rows is reached.
    copies: Vec<KeyValue>,
}

impl SecretConversion {
    pub(crate) fn new(tenant: &str, objects: Objects, sealer: Sealer, rng: SharedRng) -> Self {
        Self {
            tenant: tenant.to_owned(),
            objects,
            sealer,
            rng,
            source: SecretCipher::default(),
            target: SecretCipher::default(),
            copies: Vec::new(),
        }
    }

    async fn current_keys(&self) -> Result<(SecretCipher, Vec<KeyValue>), BoxError> {
        let is_own = |store: &TenantStore| store.spec.tenant == self.tenant;
        let stores = self.objects.api().select(is_own).await?;
        let store = stores.first().ok_or("the tenant cluster was deleted")?;
        Ok(SecretCipher::of(&self.sealer, self.rng.as_ref(), &store.spec)?)
    }
}

#[async_trait]
impl Conversion for SecretConversion {
    async fn start(&mut self) -> Result<(), BackupError> {
        let current = self.current_keys().await;
        (self.target, self.copies) = current.map_err(|error| BackupError::Io(io::Error::other(error)))?;
        Ok(())
    }

    fn convert(&mut self, rows: Vec<KeyValue>) -> Result<Vec<KeyValue>, BackupError> {
        let mut converted = Vec::new();
        for row in rows {
            if &row.key[..] >= KEY_COPY_PREFIX.as_bytes() {
                converted.append(&mut self.copies);
            }
            let read = self.source.read(&self.sealer, &self.tenant, row);
            if let Some(row) = read.map_err(|error| BackupError::Damaged(error.to_string()))? {
                let row = self.target.encrypt(self.rng.as_ref(), row);
                converted.push(row.map_err(|error| BackupError::Io(io::Error::other(error)))?);
            }
        }
        Ok(converted)
    }

    fn finish(&mut self) -> Vec<KeyValue> {
        std::mem::take(&mut self.copies)
    }
}
