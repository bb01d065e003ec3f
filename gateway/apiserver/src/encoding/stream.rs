//! Encodes lists and watch events as JSON. A list is written in chunks, so it is never copied as a whole, and the task
//! yields between chunks.

use super::raw::{Item, ObjectPrefix};
use super::table::{ListMeta, Renderer};
use crate::body::{self, Response};
use crate::negotiation::ResponseFormat;
use crate::response;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::status::{ApiResult, Reason, Status};
use http::StatusCode;
use serde_json::Value;

/// Maximum size in bytes of a list chunk, unless a single object is larger.
const CHUNK_SIZE: usize = 64 * 1024;

/// Encodes objects of one kind in one format.
pub(crate) struct Encoder {
    renderer: Renderer,
    prefix: ObjectPrefix,
}

impl Encoder {
    pub(crate) fn new(renderer: Renderer) -> Self {
        Self {
            renderer,
            prefix: ObjectPrefix::for_kind(renderer.kind),
        }
    }

    /// Appends the raw bytes of an object that is served as stored. Returns false and appends nothing if it must be
    /// decoded.
    fn try_copy(&self, item: &Item, out: &mut Vec<u8>) -> bool {
        match item {
            Item::Stored(stored) if self.renderer.format == ResponseFormat::Objects => self.prefix.append(stored, out),
            Item::Stored(_) | Item::Decoded(_) => false,
        }
    }

    fn element(&self, item: Item, now: Timestamp, out: &mut Vec<u8>) -> ApiResult<()> {
        if self.try_copy(&item, out) {
            return Ok(());
        }
        write(&self.renderer.element(item.value()?, now), out)
    }

    /// Encodes one line of a watch. `first` is true for the first event.
    pub(crate) fn event(&self, event_type: &str, item: Item, first: bool, now: Timestamp) -> ApiResult<Bytes> {
        let mut line = Vec::with_capacity(item.size() + 64);
        line.extend_from_slice(br#"{"type":""#);
        line.extend_from_slice(event_type.as_bytes());
        line.extend_from_slice(br#"","object":"#);
        if !self.try_copy(&item, &mut line) {
            write(&self.renderer.event(item.value()?, first, now), &mut line)?;
        }
        line.extend_from_slice(b"}\n");
        Ok(line.into())
    }
}

fn write(value: &Value, out: &mut Vec<u8>) -> ApiResult<()> {
    serde_json::to_writer(out, value).map_err(|error| {
        let message = format!("cannot encode object: {error}");
        Box::new(Status::new(Reason::InternalError, message))
    })
}

/// Builds the response for a list.
pub(crate) async fn list_response(renderer: Renderer, list: ListResult, now: Timestamp) -> ApiResult<Response> {
    let chunks = encode_chunks(&Encoder::new(renderer), list, now).await?;
    let body = body::chunks(chunks);
    Ok(response::with_body(StatusCode::OK, "application/json", body))
}

async fn encode_chunks(encoder: &Encoder, list: ListResult, now: Timestamp) -> ApiResult<Vec<Bytes>> {
    let mut chunks = Vec::new();
    let mut chunk = encoder.renderer.list_prefix(&list.meta).into_bytes();

    for (index, item) in list.items.into_iter().enumerate() {
        if chunk.len() + item.size() > CHUNK_SIZE {
            chunks.push(std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_SIZE)).into());
            tokio::task::yield_now().await;
        }

        if index > 0 {
            chunk.push(b',');
        }
        encoder.element(item, now, &mut chunk)?;
    }

    chunk.extend_from_slice(b"]}");
    chunks.push(chunk.into());
    Ok(chunks)
}

/// Items and metadata of a list, before encoding.
pub struct ListResult {
    /// The objects.
    pub items: Vec<Item>,
    pub(crate) meta: ListMeta,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::table::{IncludeObject, ListMeta};
    use crate::testing;
    use hanse_state::objects::StoredObject;
    use serde_json::json;

    fn encoder(form: ResponseFormat) -> Encoder {
        Encoder::new(Renderer {
            kind: &testing::PROJECT,
            format: form,
            include: IncludeObject::Metadata,
        })
    }

    fn project(name: &str, text: &str) -> StoredObject {
        let object = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "Project",
            "metadata": { "name": name, "creationTimestamp": "2023-11-14T22:13:20Z" }, "spec": { "displayName": text },
        });
        StoredObject {
            namespace: String::new(),
            name: name.into(),
            value: object.to_string().into(),
            revision: 9,
            created: 1,
        }
    }

    async fn encode_list(form: ResponseFormat, items: Vec<Item>) -> (Value, Vec<usize>) {
        let meta = ListMeta {
            revision: 12,
            continue_token: Some("t".into()),
            remaining: Some(3),
        };
        let now = Timestamp::from_millis(1_700_000_060_000);
        let chunks = encode_chunks(&encoder(form), ListResult { items, meta }, now)
            .await
            .unwrap();
        let sizes = chunks.iter().map(Bytes::len).collect();
        (serde_json::from_slice(&chunks.concat()).unwrap(), sizes)
    }

    #[tokio::test]
    async fn raw_and_decoded_objects_encode_to_the_same_list() {
        let stored = || ["a", "b"].map(|name| project(name, "x"));
        for form in [
            ResponseFormat::Objects,
            ResponseFormat::Table("v1"),
            ResponseFormat::Metadata("v1"),
        ] {
            let decoded = stored().map(|s| Item::Decoded(Item::Stored(s).value().unwrap()));
            let (copied, _) = encode_list(form, stored().map(Item::Stored).into()).await;
            assert_eq!(copied, encode_list(form, decoded.into()).await.0, "{form:?}");
            assert_eq!(
                copied["metadata"],
                json!({ "resourceVersion": "12", "continue": "t", "remainingItemCount": 3 })
            );
        }
        let (list, _) = encode_list(ResponseFormat::Objects, stored().map(Item::Stored).into()).await;
        assert_eq!(
            (&list["kind"], &list["items"][1]["kind"]),
            (&json!("ProjectList"), &json!("Project"))
        );
        assert_eq!(list["items"][1]["metadata"]["resourceVersion"], "9");
        let (table, _) = encode_list(ResponseFormat::Table("v1"), stored().map(Item::Stored).into()).await;
        assert_eq!(table["columnDefinitions"][0]["name"], "Name");
        assert_eq!(table["rows"][0]["cells"], json!(["a", "x", "60s"]));
        assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
        let (partial, _) = encode_list(ResponseFormat::Metadata("v1"), stored().map(Item::Stored).into()).await;
        assert_eq!(partial["items"][0].as_object().unwrap().len(), 3);
        assert_eq!(
            encode_list(ResponseFormat::Objects, Vec::new()).await.0["items"],
            json!([])
        );
    }

    #[tokio::test]
    async fn chunks_are_bounded_except_for_one_large_object() {
        let mut items: Vec<Item> = (0..300)
            .map(|_| Item::Stored(project("a", &"x".repeat(1000))))
            .collect();
        items.insert(150, Item::Stored(project("large", &"x".repeat(CHUNK_SIZE))));
        let (list, sizes) = encode_list(ResponseFormat::Objects, items).await;
        assert_eq!(list["items"].as_array().unwrap().len(), 301);
        assert!(sizes.len() > 5, "{sizes:?}");
        assert_eq!(
            sizes.iter().filter(|size| **size > CHUNK_SIZE + 2).count(),
            1,
            "{sizes:?}"
        );
    }

    #[test]
    fn each_event_is_one_line() {
        let now = Timestamp::default();
        let item = || Item::Stored(project("a", "x"));
        let line = |form| encoder(form).event("ADDED", item(), false, now).unwrap();
        for form in [
            ResponseFormat::Objects,
            ResponseFormat::Table("v1"),
            ResponseFormat::Metadata("v1"),
        ] {
            let text = line(form);
            assert!(text.ends_with(b"}\n") && !text[..text.len() - 1].contains(&b'\n'));
            let decoded = Item::Decoded(item().value().unwrap());
            let decoded: Value =
                serde_json::from_slice(&encoder(form).event("ADDED", decoded, false, now).unwrap()).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&text).unwrap(), decoded);
        }
        let deleted: Value = serde_json::from_slice(
            &encoder(ResponseFormat::Objects)
                .event("DELETED", item().with_revision(77), true, now)
                .unwrap(),
        )
        .unwrap();
        assert_eq!(
            (&deleted["type"], &deleted["object"]["metadata"]["resourceVersion"]),
            (&json!("DELETED"), &json!("77"))
        );
    }
}
