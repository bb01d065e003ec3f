//! The record of who made each grant of an object (docs/design/access.md#grantors).
//!
//! The server keeps it in `status.grantors`. A grant without a record has no grantor.

use super::subject::Grantor;
use crate::commands::{GrantScope, TakeOverGrants};
use crate::status::{ApiResult, Reason, Status};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The grant of a Webhook.
pub const WEBHOOK: &str = "webhook";
/// The grant of a NodeClaim for a user's own machine.
pub const MACHINE: &str = "machine";
/// The grant by which an external vCluster is part of a project.
pub const REGISTRATION: &str = "registration";
/// Name of the grantor of credentials whose records are lost. No user can have it, so it never has access.
pub const UNKNOWN: &str = "UNKNOWN";

/// Prefix of the grants for requested service account tokens, followed by `NAMESPACE/NAME` or `*`.
const TOKEN: &str = "token:";
/// Prefix of the grants for the service account tokens in Secrets, followed by a namespace or `*`.
const SECRETS: &str = "secrets:";
/// The grant for client certificates of a tenant cluster.
const CERTIFICATES: &str = "certificates";
/// Maximum number of one grantor's records with either prefix. Further ones are combined under `*`.
const MAX_TOKEN_RECORDS: usize = 16;
/// Prefix of the record of an exchange, followed by the grant for the tokens that were obtained.
const EXCHANGE: &str = "exchange:";
/// Maximum number of records of exchanges. Further ones are combined under `*`.
const MAX_EXCHANGES: usize = 64;
/// Maximum size of the records in JSON. A further grant is rejected.
const MAX_BYTES: usize = 128 << 10;

/// Credentials that one tenant cluster has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tokens {
    /// Tokens from the TokenRequest API.
    Requested {
        /// `NAMESPACE/NAME` of the service account.
        account: String,
        /// Earliest and latest `iat` claim.
        issued: (i64, i64),
    },
    /// The tokens in the Secrets of this namespace, or of all for `*`. They do not say when they were issued.
    InSecrets(String),
    /// Client certificates of any identity. Only a host name accepts them.
    Certificates,
}

/// Earliest and latest `iat` claim of tokens that have one.
type Issued = Option<(i64, i64)>;

fn widen(issued: &mut Issued, more: Issued) {
    *issued = issued.zip(more).map(|(a, b)| (a.0.min(b.0), a.1.max(b.1)));
}

impl Tokens {
    fn parse(grant: &str, issued: Issued) -> Option<Self> {
        if grant == CERTIFICATES {
            return Some(Self::Certificates);
        }
        let requested = grant.strip_prefix(TOKEN).map(str::to_owned).zip(issued);
        let in_secrets = grant.strip_prefix(SECRETS).map(str::to_owned).map(Self::InSecrets);
        requested
            .map(|(account, issued)| Self::Requested { account, issued })
            .or(in_secrets)
    }

    fn overlaps(&self, other: &Self) -> bool {
        let (prefix, name, issued) = self.parts();
        let (other_prefix, other_name, other_issued) = other.parts();
        prefix == other_prefix
            && (name == other_name || name == "*" || other_name == "*")
            && issued.zip(other_issued).is_none_or(|(a, b)| a.0 <= b.1 && b.0 <= a.1)
    }

    fn parts(&self) -> (&'static str, &str, Option<(i64, i64)>) {
        match self {
            Self::Requested { account, issued } => (TOKEN, account, Some(*issued)),
            Self::InSecrets(namespace) => (SECRETS, namespace, None),
            Self::Certificates => (CERTIFICATES, "", None),
        }
    }
}

/// One grant and its grantor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct Record {
    /// Name of the grant.
    grant: String,
    /// User or team that made it.
    by: Grantor,
    /// For tokens: the earliest and the latest `iat` claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<i64>>")]
    issued: Issued,
    /// The tokens that were presented to obtain these. Such a record has no grantor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    via: Option<Presented>,
}

/// The tokens that were presented in an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct Presented {
    /// Name of their grant.
    grant: String,
    /// The earliest and the latest `iat` claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<i64>>")]
    issued: Issued,
}

impl Record {
    fn tokens(&self) -> Option<Tokens> {
        Tokens::parse(&self.grant, self.issued)
    }

    /// Returns the presented and the obtained tokens of an exchange.
    fn exchange(&self) -> Option<(Tokens, Tokens)> {
        let Presented { grant, issued } = self.via.as_ref()?;
        Tokens::parse(grant, *issued).zip(Tokens::parse(self.grant.strip_prefix(EXCHANGE)?, self.issued))
    }
}

/// The grants in an object's `spec`: for the name of each, a value that changes whenever it does.
pub type Grants = BTreeMap<String, Vec<Value>>;

/// The grantors of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Grantors(Vec<Record>);

impl Grantors {
    /// Reads the grantors of a stored object.
    pub fn of(object: &Value) -> Self {
        let records = object["status"].get("grantors");
        records
            .and_then(|records| crate::json::decode(records).ok())
            .unwrap_or_default()
    }

    /// Returns the records that are new or wider than in `before`.
    #[must_use]
    pub fn added_since(&self, before: &Self) -> Self {
        let added = self.0.iter().filter(|record| !before.0.contains(record));
        Self(added.cloned().collect())
    }

    /// Adds the holders of credentials that `more` has. Adding them again changes nothing.
    pub fn add_holders(&mut self, more: &Self) {
        for record in &more.0 {
            if let Some(tokens) = record.tokens() {
                self.add_tokens(&tokens, &record.by);
            } else if let Some((presented, obtained)) = record.exchange() {
                self.add_exchange(&presented, &obtained);
            }
        }
    }

    /// Makes [`UNKNOWN`] a holder of all credentials that a tenant cluster has issued until `now`, which suspends them.
    /// The size limit does not apply, or a member could prevent this.
    pub fn suspend_credentials(&mut self, now: Timestamp) {
        let unknown = Grantor {
            user: UNKNOWN.to_owned(),
            ..Grantor::default()
        };
        let requested = Tokens::Requested {
            account: "*".to_owned(),
            issued: (0, now.as_millis() / 1000),
        };

        self.add_tokens(&requested, &unknown);
        self.add_tokens(&Tokens::InSecrets("*".to_owned()), &unknown);
    }

    /// Checks that the records may be stored.
    ///
    /// # Errors
    ///
    /// Returns 403 if there are too many records.
    pub fn check_size(&self) -> ApiResult<()> {
        if serde_json::json!(self).to_string().len() <= MAX_BYTES {
            return Ok(());
        }

        let message = "the object has too many grants; share it with teams instead of users, or take over the tokens \
                       of former members with `hanse owner take-grants --credentials`";
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    /// Replaces the grantors of a stored object.
    ///
    /// # Errors
    ///
    /// Returns 403 if there are too many records.
    pub fn write_to(&self, object: &mut Value) -> ApiResult<()> {
        self.check_size()?;

        if !self.0.is_empty() {
            crate::json::merge(object, &serde_json::json!({ "status": { "grantors": self } }));
        } else if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
            status.remove("grantors");
        }
        Ok(())
    }

    /// Returns the grantor of `grant`.
    pub fn get(&self, grant: &str) -> Option<&Grantor> {
        self.0
            .iter()
            .find(|record| record.grant == grant)
            .map(|record| &record.by)
    }

    /// Makes `by` the grantor of `grant`.
    pub fn set(&mut self, grant: &str, by: &Grantor) {
        self.0.retain(|record| record.grant != grant);
        self.push(grant.to_owned(), by, None);
    }

    fn push(&mut self, grant: String, by: &Grantor, issued: Option<(i64, i64)>) {
        self.0.push(Record {
            grant,
            by: by.clone(),
            issued,
            via: None,
        });
    }

    /// Forgets the grants that a write removes or changes, and records `by` for those that it adds or changes.
    pub fn update(&mut self, before: &Grants, after: &Grants, by: Option<&Grantor>) {
        let is_kept = |grant: &str| after.contains_key(grant) && before.get(grant) == after.get(grant);
        self.0.retain(|record| {
            is_kept(&record.grant) || record.grant == REGISTRATION || record.tokens().is_some() || record.via.is_some()
        });
        let Some(by) = by else { return };
        for grant in after.keys().filter(|grant| !is_kept(grant)) {
            self.push(grant.clone(), by, None);
        }
    }

    /// Makes `by` the grantor of the grants that `request` selects. Returns false if there are none.
    pub fn take_over(&mut self, request: &TakeOverGrants, by: &Grantor, includes_registration: bool) -> bool {
        let scope = request.scope;
        let is_taken = |record: &Record| {
            let is_in_scope = match record.tokens() {
                None => scope == GrantScope::Grants && (includes_registration || record.grant != REGISTRATION),
                Some(Tokens::Certificates) => scope == GrantScope::Credentials,
                Some(_) => scope != GrantScope::Grants,
            };
            is_in_scope && record.via.is_none() && record.by.name() == request.grantor
        };

        let (taken, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.0).into_iter().partition(is_taken);
        self.0 = kept;

        for record in &taken {
            if scope == GrantScope::Tokens {
                // A certificate that was obtained with a token outlasts its service account.
                self.add_tokens(&Tokens::Certificates, &record.by);
            }
            match record.tokens() {
                Some(tokens) => self.add_tokens(&tokens, by),
                None => self.push(record.grant.clone(), by, None),
            }
        }
        !taken.is_empty()
    }

    /// Records that `by` has obtained `tokens`.
    pub fn add_tokens(&mut self, tokens: &Tokens, by: &Grantor) {
        let (prefix, name, issued) = tokens.parts();
        let own = self.0.iter().filter(|record| record.by == *by);
        let names = Vec::from_iter(own.filter_map(|record| record.grant.strip_prefix(prefix)));
        let fits = names.len() < MAX_TOKEN_RECORDS || names.contains(&name);
        let grant = format!("{prefix}{}", if fits { name } else { "*" });

        let existing = self
            .0
            .iter_mut()
            .find(|record| record.by == *by && record.grant == grant);
        match existing {
            Some(record) => widen(&mut record.issued, issued),
            None => self.push(grant, by, issued),
        }
    }

    /// Records that every holder of `presented` also holds `obtained`, including one whose record arrives later.
    pub fn add_exchange(&mut self, presented: &Tokens, obtained: &Tokens) {
        let (from_prefix, from_name, from_issued) = presented.parts();
        let (prefix, name, issued) = obtained.parts();
        let has_space = self.0.iter().filter(|record| record.via.is_some()).count() < MAX_EXCHANGES;
        for (from_name, name, fits) in [(from_name, name, has_space), ("*", "*", true)] {
            let from = format!("{from_prefix}{from_name}");
            let grant = format!("{EXCHANGE}{prefix}{name}");
            for record in self.0.iter_mut().filter(|record| record.grant == grant) {
                if let Some(via) = record.via.as_mut().filter(|via| via.grant == from) {
                    widen(&mut via.issued, from_issued);
                    widen(&mut record.issued, issued);
                    return;
                }
            }
            if fits {
                let by = Grantor::default();
                let via = Some(Presented {
                    grant: from,
                    issued: from_issued,
                });
                self.0.push(Record { grant, by, issued, via });
                return;
            }
        }
    }

    /// Returns the grantors who may hold any credential of the tenant cluster.
    pub fn of_credentials(&self) -> Vec<&Grantor> {
        let records = self.0.iter().filter(|record| record.tokens().is_some());
        let distinct = BTreeMap::from_iter(records.map(|Record { by, .. }| ((by.name(), &by.uid), by)));
        distinct.into_values().collect()
    }

    /// Returns the grantors who may have obtained any of `tokens`.
    pub fn of_tokens(&self, tokens: &Tokens) -> Vec<Grantor> {
        // Follow the exchanges backwards, to all tokens with which these may have been obtained.
        let mut exchanges = Vec::from_iter(self.0.iter().filter_map(Record::exchange));
        let mut pending = vec![tokens.clone()];
        let mut sources = Vec::new();
        while let Some(next) = pending.pop() {
            let found = exchanges.extract_if(.., |(_, obtained)| obtained.overlaps(&next));
            pending.extend(found.map(|(presented, _)| presented));
            sources.push(next);
        }

        let is_source = |held: Tokens| sources.iter().any(|source| source.overlaps(&held));
        let covers = |record: &&Record| record.tokens().is_some_and(is_source);
        self.0.iter().filter(covers).map(|record| record.by.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_adds_only_its_new_holders() {
        let holding = |namespaces: &[&str]| {
            let mut grantors = Grantors::default();
            for namespace in namespaces {
                grantors.add_tokens(&Tokens::InSecrets((*namespace).into()), &Grantor::default());
            }
            grantors
        };
        let mut management = holding(&["b"]);
        management.add_holders(&holding(&["a", "c"]).added_since(&holding(&["a"])));
        assert_eq!(management, holding(&["b", "c"]));
    }

    #[test]
    fn exchanges_are_bounded_and_pass_on_a_holder_from_the_other_registry() {
        let token = |n: i64| Tokens::Requested {
            account: format!("ci/{n}"),
            issued: (n, n),
        };
        let mut holders = Grantors::default();
        let mut exchanges = Grantors::default();
        let ann = Grantor::default();
        holders.add_tokens(&token(0), &ann);
        for n in 0..100 {
            exchanges.add_exchange(&token(n), &token(n + 1));
        }
        exchanges.update(&Grants::new(), &Grants::new(), None);
        assert!(!exchanges.take_over(&TakeOverGrants::default(), &ann, true) && exchanges.of_credentials().is_empty());
        assert_eq!(exchanges.0.len(), MAX_EXCHANGES + 1);

        let mut object = serde_json::json!({});
        exchanges.write_to(&mut object).unwrap();
        assert_eq!(Grantors::of(&object), exchanges);

        for (management, region) in [(&holders, &exchanges), (&exchanges, &holders)] {
            let mut merged = management.clone();
            merged.add_holders(region);
            assert_eq!([1, 100, 101].map(|n| merged.of_tokens(&token(n)).len()), [1, 1, 0]);
        }
    }

    #[test]
    fn token_records_are_bounded_and_lose_no_token() {
        let token = |account: i64, time| Tokens::Requested {
            account: format!("ci/{account}"),
            issued: (time, time),
        };
        let mut grantors = Grantors::default();
        let ann = Grantor::default();
        for n in 0..100 {
            grantors.add_tokens(&token(n, n), &ann);
        }
        assert_eq!(grantors.0.len(), MAX_TOKEN_RECORDS + 1);
        assert!((0..100).all(|n| !grantors.of_tokens(&token(n, n)).is_empty()));
        for other in [token(1, 2), token(99, 100), Tokens::InSecrets("ci".into())] {
            assert!(grantors.of_tokens(&other).is_empty(), "{other:?}");
        }
    }
}
