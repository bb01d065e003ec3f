//! Typed access to the objects of one kind, like `kube::Api`.

use super::http::HttpResponse;
use super::management::{ManagementClient, path, percent_encode};
use super::served::Served;
use crate::suggest;
use hanse_api::Resource;
use hanse_api::commands::Command;
use hanse_api::json::{Verbatim, decode, encode, encode_over};
use hanse_api::kinds::{KindName, PROJECTS, TEAMS, USERS};
use hanse_api::meta::Object;
use hanse_api::name::{check_subdomain, project_namespace};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::marker::PhantomData;

/// Number of objects requested per page.
const PAGE_SIZE: usize = 500;
/// Maximum number of pages in one list. Guards against a server that never ends a list.
const MAX_PAGES: usize = 1000;
/// Maximum number of times that an update is repeated because of concurrent writers.
const MAX_CONFLICTS: usize = 9;
/// Kinds that can be created with `hanse KIND create NAME`.
const CREATABLE_KINDS: [KindName; 3] = [PROJECTS, TEAMS, USERS];

/// An object of any kind, of which only the metadata is read.
pub(crate) type AnyObject = Object<Value, Value>;

/// One page of a list.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Page {
    metadata: PageMeta,
    items: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PageMeta {
    resource_version: String,
    r#continue: String,
}

/// The objects of one kind, in one namespace or in all.
pub(crate) struct Api<K> {
    pub(crate) client: ManagementClient,
    kind: KindName,
    namespace: Option<String>,
    /// Query of creations, updates and deletions.
    write_query: &'static str,
    /// True if gets and lists ask for the fields that depend on the live state of the servers.
    is_live: bool,
    is_lenient: bool,
    /// Part of the query of lists that selects by label.
    selector: String,
    object: PhantomData<K>,
}

impl ManagementClient {
    /// Returns the API of the kind of `K`.
    pub(crate) fn api<K: Resource>(&self) -> Api<K> {
        self.api_of(&K::KIND)
    }

    /// Returns the API of a kind that shares its type with another, or is served with more than is stored.
    pub(crate) fn api_of<K>(&self, kind: &KindName) -> Api<K> {
        Api {
            client: self.clone(),
            kind: *kind,
            namespace: None,
            write_query: "",
            is_live: false,
            is_lenient: false,
            selector: String::new(),
            object: PhantomData,
        }
    }
}

impl<K: Clone + Serialize + DeserializeOwned> Api<K> {
    /// Selects a namespace, or all of them with `None`. A cluster-scoped kind ignores it.
    pub(crate) fn within(mut self, namespace: Option<&str>) -> Self {
        self.namespace = namespace.filter(|_| self.kind.namespaced).map(str::to_owned);
        self
    }

    /// Selects the namespace of a project.
    pub(crate) fn project(self, project: &str) -> Self {
        self.within(Some(&project_namespace(project)))
    }

    /// Limits lists to the objects that match a label selector.
    pub(crate) fn selecting(mut self, selector: Option<&str>) -> Self {
        let query = selector.map(|selector| format!("&labelSelector={}", percent_encode(selector)));
        self.selector = query.unwrap_or_default();
        self
    }

    /// Lets the server check creations, updates and deletions without storing them.
    pub(crate) const fn dry_run(mut self, enabled: bool) -> Self {
        self.write_query = if enabled { "?dryRun=All" } else { "" };
        self
    }

    /// Lets gets and lists return `status.survival`. They then wait briefly for servers that do not respond.
    pub(crate) const fn live(mut self, enabled: bool) -> Self {
        self.is_live = enabled;
        self
    }

    /// Lets [`Self::get`] return [only the metadata](Served::listed) of an object that cannot be decoded, so that it
    /// can be shown and deleted.
    pub(crate) const fn lenient(mut self, enabled: bool) -> Self {
        self.is_lenient = enabled;
        self
    }

    /// Returns the URL path of an object.
    pub(crate) fn path(&self, name: &str) -> String {
        path(&self.kind, self.namespace.as_deref(), Some(name))
    }

    fn collection(&self) -> String {
        path(&self.kind, self.namespace.as_deref(), None)
    }

    /// Returns the path and query of a watch on one object, or on all.
    pub(crate) fn watch_path(&self, name: Option<&str>) -> String {
        let selector = name.map(|name| format!("&fieldSelector=metadata.name%3D{}", percent_encode(name)));
        format!("{}?watch=true{}", self.collection(), selector.unwrap_or_default())
    }

    /// Returns false if no object can have this name, which must then not become part of a path.
    fn is_valid(&self, name: &str) -> bool {
        self.namespace
            .as_deref()
            .into_iter()
            .chain([name])
            .all(|part| check_subdomain(part).is_ok())
    }

    /// Returns the name of the kind in messages.
    pub(crate) fn noun(&self) -> String {
        match self.kind.kind {
            "ClusterRoleTemplate" => "role",
            "GpuReservation" => "reservation",
            "PlacementPolicy" => "placement policy",
            "StoreGroup" => "store group",
            "NodeProvider" => "provider",
            "ProjectInvitation" => "invitation",
            "VirtualClusterTemplate" => "template",
            kind => kind,
        }
        .to_lowercase()
    }

    /// Returns the object, or `None` if it does not exist.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Served<K>>> {
        if !self.is_valid(name) {
            return Ok(None);
        }
        let path = self.path(name) + if self.is_live { "?extended=live" } else { "" };
        let Verbatim(document) = match self.client.fetch::<Verbatim>(&path).await {
            Err(error) if error.kind() == ErrorClass::NotFound => return Ok(None),
            result => result?,
        };
        let object = if self.is_lenient {
            Served::<K>::listed(document)
        } else {
            decode::<Served<K>>(&document)
        };
        object.map(Some).map_err(|error| self.client.decode_error(&error))
    }

    /// Returns true if the object exists, even if it cannot be decoded.
    pub(crate) async fn exists(&self, name: &str) -> Result<bool> {
        Ok(self.untyped().get(name).await?.is_some())
    }

    /// Returns the API of the same objects, of which only the metadata is decoded.
    pub(crate) fn untyped(&self) -> Api<AnyObject> {
        self.client.api_of(&self.kind).within(self.namespace.as_deref())
    }

    /// Returns the object, or the error of [`Self::not_found`].
    pub(crate) async fn require(&self, name: &str) -> Result<Served<K>> {
        match self.get(name).await? {
            Some(object) => Ok(object),
            None => Err(self.not_found(name).await),
        }
    }

    /// Returns true if the server says that it would deny `verb`. Ask before a request that is optional, because the
    /// audit log records each denial. `name` may be `NAME/SUBRESOURCE`.
    pub(crate) async fn is_denied(&self, verb: &str, name: Option<&str>) -> bool {
        let (name, subresource) = name.map(|name| name.split_once('/').unwrap_or((name, ""))).unzip();
        let attributes = json!({
            "verb": verb, "group": self.kind.group, "resource": self.kind.plural, "namespace": self.namespace,
            "name": name, "subresource": subresource,
        });
        let path = "/kubernetes/management/apis/authorization.k8s.io/v1/selfsubjectaccessreviews".to_owned();
        let review = json!({ "spec": { "resourceAttributes": attributes } });
        let reply = self.client.call::<Value>(path, &review).await;
        reply.is_ok_and(|reply| reply["status"]["allowed"] == false)
    }

    /// Checks that the object exists. If the caller may not read it, the check passes and is left to the server.
    pub(crate) async fn require_exists(&self, name: &str) -> Result<()> {
        if self.is_denied("get", Some(name)).await {
            return Ok(());
        }
        match self.client.fetch::<IgnoredAny>(&self.path(name)).await {
            Err(error) if error.kind() == ErrorClass::NotFound => Err(self.not_found(name).await),
            Err(error) if error.kind() != ErrorClass::Denied => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Builds a not-found error. Its hint suggests similar names that the caller can see, and how to create the object.
    pub(crate) async fn not_found(&self, name: &str) -> Error {
        let noun = self.noun();
        let all = self.untyped().list().await.unwrap_or_default();
        let names = Vec::from_iter(all.iter().map(|object| object.name()));

        let mut hints = Vec::from_iter(suggest::did_you_mean(name, &names));
        if !names.is_empty() && hints.is_empty() {
            let plural = format!("{noun}s").replace("policys", "policies");
            hints.push(format!("the {plural} are: {}", suggest::name_list(&all)));
        }
        if CREATABLE_KINDS.contains(&self.kind) && self.is_valid(name) {
            hints.push(format!("create it with `hanse {noun} create {name}`"));
        }

        let error = Error::not_found(format!("there is no {noun} {name:?}"));
        if hints.is_empty() {
            return error;
        }
        // A suggestion is a question, so no semicolon follows it.
        error.with_hint(hints.join("; ").replace("?; ", "? "))
    }

    /// Lists the objects. One that cannot be decoded is [only named](Served::listed).
    pub(crate) async fn list(&self) -> Result<Vec<Served<K>>> {
        self.list_with(Served::listed).await
    }

    /// Lists the objects for a decision that must not overlook one. Fails if any cannot be decoded.
    pub(crate) async fn list_strictly(&self) -> Result<Vec<K>> {
        self.list_with(|item| decode(&item)).await
    }

    async fn list_with<T>(&self, read: fn(Value) -> std::result::Result<T, hanse_api::json::Error>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        let push = |item| {
            items.push(read(item).map_err(|error| self.client.decode_error(&error))?);
            Ok(())
        };
        self.for_each(None, push).await?;
        Ok(items)
    }

    /// Passes each document to `visit` page by page, as of `revision` or else of now.
    pub(crate) async fn for_each(
        &self,
        revision: Option<&str>,
        mut visit: impl FnMut(Value) -> Result<()>,
    ) -> Result<()> {
        let base = self.collection();
        let live = if self.is_live { "&extended=live" } else { "" };
        let mut position = match revision {
            Some(revision) => format!("&resourceVersion={revision}&resourceVersionMatch=Exact"),
            None => String::new(),
        };

        for _page in 0..MAX_PAGES {
            let page: Page = self
                .client
                .fetch(&format!("{base}?limit={PAGE_SIZE}{}{live}{position}", self.selector))
                .await?;
            page.items.into_iter().try_for_each(&mut visit)?;

            match page.metadata.r#continue.as_str() {
                "" => return Ok(()),
                next => position = format!("&continue={}", percent_encode(next)),
            }
        }

        let server = self.client.http().base();
        Err(Error::failed(format!("the list from {server} has too many pages")))
    }

    /// Returns the current resource version of the list.
    pub(crate) async fn revision(&self) -> Result<String> {
        let page: Page = self.client.fetch(&format!("{}?limit=1", self.collection())).await?;
        Ok(page.metadata.resource_version)
    }

    /// Creates `object` without its unset fields, and returns the server's version of it.
    pub(crate) async fn create(&self, object: &K) -> Result<Served<K>> {
        let body = encode_over(&json!({ "metadata": {}, "spec": {} }), object).or_else(|_| encode(object));
        let body = body.map_err(|error| Error::failed(format!("cannot serialize the request: {error}")))?;
        self.client.call(self.collection() + self.write_query, &body).await
    }

    /// Creates `object` unless it exists. Returns true if this call has created it.
    pub(crate) async fn ensure(&self, name: &str, object: &K) -> Result<bool> {
        if self.exists(name).await? {
            return Ok(false);
        }
        match self.create(object).await {
            // The object may have been created concurrently, for example by an earlier attempt of this request. A
            // conflict can have other causes, so check.
            Err(error) if error.kind() == ErrorClass::Conflict && self.exists(name).await? => Ok(false),
            created => created.map(|_| true),
        }
    }

    /// Reads an object, applies `edit` and writes it back, retrying on conflict. What `edit` leaves alone stays as its
    /// user wrote it.
    pub(crate) async fn update_with(&self, name: &str, mut edit: impl FnMut(&mut K)) -> Result<()> {
        let edit = |object: &mut K| {
            edit(object);
            Ok(true)
        };
        self.try_update_with(name, edit).await.map(drop)
    }

    /// Like [`Self::update_with`], but `edit` can fail, or return false to write nothing. Returns its last result.
    pub(crate) async fn try_update_with(
        &self,
        name: &str,
        mut edit: impl FnMut(&mut K) -> Result<bool>,
    ) -> Result<bool> {
        let mut conflicts = 0;
        loop {
            let old = self.require(name).await?;
            let mut new = Box::new(K::clone(&old));
            if !edit(&mut new)? {
                return Ok(false);
            }
            let body = encode_over(old.document(), &new).map_err(|error| self.client.decode_error(&error))?;
            match self.replace(name, &body).await {
                Err(error) if error.kind() == ErrorClass::Conflict && conflicts < MAX_CONFLICTS => conflicts += 1,
                result => return result.map(|_| true),
            }
        }
    }

    /// Replaces an object that was read earlier. The server removes every field that `document` omits.
    pub(crate) async fn replace(&self, name: &str, document: &Value) -> Result<HttpResponse> {
        let separator = if self.write_query.is_empty() { '?' } else { '&' };
        let path = format!("{}{}{separator}keepExtensions=false", self.path(name), self.write_query);
        self.client.put(path, document).await
    }

    /// Sends a command for an object that the caller has read, and returns the changed object.
    pub(crate) async fn command<C: Command>(&self, object: &Served<K>, command: C) -> Result<Served<K>> {
        let metadata = &object.document()["metadata"];
        let name = metadata["name"].as_str().unwrap_or_default();
        let path = format!("{}/{}{}", self.path(name), C::NAME, self.write_query);

        let body = json!({ "metadata": { "uid": metadata["uid"] }, "spec": command });
        self.client.call(path, &body).await
    }

    /// Deletes the object, and returns the server's warnings. Returns `None` if it did not exist.
    pub(crate) async fn delete(&self, name: &str) -> Result<Option<Vec<String>>> {
        if self.is_valid(name) {
            self.client.delete(self.path(name) + self.write_query).await
        } else {
            Ok(None)
        }
    }
}
