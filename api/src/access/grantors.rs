//! The record of who made each grant of an object (docs/design/0010-access-control.md#grantors).
//!
//! The server keeps it in an annotation. A grant without a record has no grantor.

use super::subject::Grantor;
use crate::meta::ObjectMeta;
use crate::status::{ApiResult, Reason, Status};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Annotation with the [`Grantors`] of an object in JSON. Only the server writes it.
pub const ANNOTATION_GRANTORS: &str = "hanse.dev/grantors";
/// Annotation by which the caller takes over the grants of `NAME`, the tokens with `NAME/tokens`, or the tokens and
/// certificates with `NAME/credentials`. It is not stored.
pub const ANNOTATION_TAKE_OVER: &str = "hanse.dev/take-over-grants";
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
/// Maximum size of the annotation. A further grant is rejected.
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
        let ((prefix, name, issued), (other_prefix, other_name, other_issued)) = (self.parts(), other.parts());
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    grant: String,
    by: Grantor,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issued: Issued,
    /// The grant for the tokens that were presented in an exchange, and their times. Such a record has no grantor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    via: Option<(String, Issued)>,
}

impl Record {
    fn tokens(&self) -> Option<Tokens> {
        Tokens::parse(&self.grant, self.issued)
    }

    /// Returns the presented and the obtained tokens of an exchange.
    fn exchange(&self) -> Option<(Tokens, Tokens)> {
        let (grant, issued) = self.via.as_ref()?;
        Tokens::parse(grant, *issued).zip(Tokens::parse(self.grant.strip_prefix(EXCHANGE)?, self.issued))
    }
}

/// The grants in an object's `spec`: for the name of each, a value that changes whenever it does.
pub type Grants = BTreeMap<String, Vec<Value>>;

/// The grantors of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grantors(Vec<Record>);

impl Grantors {
    /// Reads the grantors of a stored object.
    pub fn of(object: &Value) -> Self {
        Self::parse(object["metadata"]["annotations"][ANNOTATION_GRANTORS].as_str())
    }

    /// Reads the grantors in an object's metadata.
    pub fn from_meta(meta: &ObjectMeta) -> Self {
        Self::parse(meta.annotations.get(ANNOTATION_GRANTORS).map(String::as_str))
    }

    fn parse(text: Option<&str>) -> Self {
        Self(
            text.and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
        )
    }

    /// Merges two values of the annotation that have diverged from `base`. A region only adds holders of credentials.
    pub fn merge(base: Option<&str>, management: Option<&str>, region: Option<&str>) -> String {
        let (base, mut merged) = (Self::parse(base), Self::parse(management));
        for record in Self::parse(region).0.iter().filter(|record| !base.0.contains(record)) {
            if let Some(tokens) = record.tokens() {
                merged.add_tokens(&tokens, &record.by);
            } else if let Some((presented, obtained)) = record.exchange() {
                merged.add_exchange(&presented, &obtained);
            }
        }
        serde_json::json!(merged.0).to_string()
    }

    /// Makes [`UNKNOWN`] a holder of all credentials that a tenant cluster has issued until `now`, which suspends them.
    /// The size limit does not apply, or a member could prevent this.
    pub fn suspend_credentials(meta: &mut ObjectMeta, now: Timestamp) {
        let (mut grantors, account, issued) = (Self::from_meta(meta), "*".to_owned(), (0, now.as_millis() / 1000));
        let unknown = Grantor {
            user: UNKNOWN.to_owned(),
            ..Grantor::default()
        };
        grantors.add_tokens(&Tokens::Requested { account, issued }, &unknown);
        grantors.add_tokens(&Tokens::InSecrets("*".to_owned()), &unknown);
        let text = serde_json::json!(grantors.0).to_string();
        meta.annotations.insert(ANNOTATION_GRANTORS.to_owned(), text);
    }

    fn to_text(&self) -> ApiResult<String> {
        let text = serde_json::json!(self.0).to_string();
        if text.len() > MAX_BYTES {
            let message = format!(
                "the object has too many grants; share it with teams instead of users, or take over the tokens of \
                 former members with the annotation {ANNOTATION_TAKE_OVER}=NAME/credentials"
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        Ok(text)
    }

    /// Sets the annotation in `meta`.
    ///
    /// # Errors
    ///
    /// Returns 403 if there are too many records.
    pub fn write_to_meta(&self, meta: &mut ObjectMeta) -> ApiResult<()> {
        meta.annotations.insert(ANNOTATION_GRANTORS.to_owned(), self.to_text()?);
        Ok(())
    }

    /// Replaces the annotation of `object`, whose metadata must match its schema.
    ///
    /// # Errors
    ///
    /// Returns 403 if there are too many records.
    pub fn write_to(&self, object: &mut Value) -> ApiResult<()> {
        if !self.0.is_empty() {
            object["metadata"]["annotations"][ANNOTATION_GRANTORS] = self.to_text()?.into();
        } else if let Some(annotations) = object
            .pointer_mut("/metadata/annotations")
            .and_then(Value::as_object_mut)
        {
            annotations.remove(ANNOTATION_GRANTORS);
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

    /// Carries out a value of [`ANNOTATION_TAKE_OVER`]. Returns false if it matches no grant.
    pub fn take_over(&mut self, request: &str, by: &Grantor, includes_registration: bool) -> bool {
        let (name, scope) = request.split_once('/').unwrap_or((request, ""));
        let is_taken = |record: &Record| {
            let is_in_scope = match record.tokens() {
                None => scope.is_empty() && (includes_registration || record.grant != REGISTRATION),
                Some(Tokens::Certificates) => scope == "credentials",
                Some(_) => matches!(scope, "tokens" | "credentials"),
            };
            is_in_scope && record.via.is_none() && record.by.name() == name
        };
        let (taken, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.0).into_iter().partition(is_taken);
        self.0 = kept;
        for record in &taken {
            if scope == "tokens" {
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
        match self
            .0
            .iter_mut()
            .find(|record| record.by == *by && record.grant == grant)
        {
            Some(record) => widen(&mut record.issued, issued),
            None => self.push(grant, by, issued),
        }
    }

    /// Records that every holder of `presented` also holds `obtained`, including one whose record arrives later.
    pub fn add_exchange(&mut self, presented: &Tokens, obtained: &Tokens) {
        let ((from_prefix, from_name, from_issued), (prefix, name, issued)) = (presented.parts(), obtained.parts());
        let has_space = self.0.iter().filter(|record| record.via.is_some()).count() < MAX_EXCHANGES;
        for (from_name, name, fits) in [(from_name, name, has_space), ("*", "*", true)] {
            let (from, grant) = (format!("{from_prefix}{from_name}"), format!("{EXCHANGE}{prefix}{name}"));
            for record in self.0.iter_mut().filter(|record| record.grant == grant) {
                if let Some((_, known)) = record.via.as_mut().filter(|via| via.0 == from) {
                    widen(known, from_issued);
                    widen(&mut record.issued, issued);
                    return;
                }
            }
            if fits {
                let (by, via) = (Grantor::default(), Some((from, from_issued)));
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
        let mut exchanges = Vec::from_iter(self.0.iter().filter_map(Record::exchange));
        let (mut pending, mut sources) = (vec![tokens.clone()], Vec::new());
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
    fn merge_keeps_the_changes_of_both_sides() {
        let text = |namespaces: &[&str]| {
            let mut grantors = Grantors::default();
            for namespace in namespaces {
                grantors.add_tokens(&Tokens::InSecrets((*namespace).into()), &Grantor::default());
            }
            grantors.to_text().unwrap()
        };
        let merged = Grantors::merge(Some(&text(&["a"])), Some(&text(&["b"])), Some(&text(&["a", "c"])));
        assert_eq!(merged, text(&["b", "c"]));
    }

    #[test]
    fn exchanges_are_bounded_and_pass_on_a_holder_from_the_other_registry() {
        let token = |n: i64| Tokens::Requested {
            account: format!("ci/{n}"),
            issued: (n, n),
        };
        let (mut holders, mut exchanges, ann) = (Grantors::default(), Grantors::default(), Grantor::default());
        holders.add_tokens(&token(0), &ann);
        for n in 0..100 {
            exchanges.add_exchange(&token(n), &token(n + 1));
        }
        exchanges.update(&Grants::new(), &Grants::new(), None);
        assert!(!exchanges.take_over("", &ann, true) && exchanges.of_credentials().is_empty());
        assert_eq!(exchanges.0.len(), MAX_EXCHANGES + 1);
        let (a, b) = (holders.to_text().unwrap(), exchanges.to_text().unwrap());
        for (management, region) in [(&a, &b), (&b, &a)] {
            let merged = Grantors::parse(Some(&Grantors::merge(None, Some(management), Some(region))));
            assert_eq!([1, 100, 101].map(|n| merged.of_tokens(&token(n)).len()), [1, 1, 0]);
        }
    }

    #[test]
    fn token_records_are_bounded_and_lose_no_token() {
        let token = |account: i64, time| Tokens::Requested {
            account: format!("ci/{account}"),
            issued: (time, time),
        };
        let (mut grantors, ann) = (Grantors::default(), Grantor::default());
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
