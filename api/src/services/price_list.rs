//! `hanse.dev/v1` PriceList: the prices at which usage is recorded.

use crate::meta::Object;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The installation's prices. Without this object, the defaults apply.
pub type PriceList = Object<PriceListSpec, ()>;

/// Name of the only price list.
pub const PRICE_LIST_NAME: &str = "default";
/// Maximum number of GPU models with a price.
const MAX_GPU_MODELS: usize = 256;

/// Prices, as decimal strings such as "0.25". The price of a node is the `cost` of its node type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PriceListSpec {
    /// ISO 4217 code of the currency of these prices and of the costs of node types. The default is USD.
    pub currency: String,
    /// Price of a control plane per hour. The default is 0.10.
    pub control_plane_hour: String,
    /// Price of one requested CPU per hour, on shared nodes. The default is 0.01.
    pub cpu_hour: String,
    /// Price of one requested GiB of memory per hour, on shared nodes. The default is 0.002.
    #[serde(rename = "memoryGiBHour")]
    pub memory_gib_hour: String,
    /// Price of one GPU per hour by model, in addition to the cost of its node type. The default is 0.
    /// The model `shared` stands for the GPUs that pods request on shared nodes.
    pub gpu_hour: BTreeMap<String, String>,
}

impl Default for PriceListSpec {
    /// Returns the default prices. Those of CPU and memory match the default cost of a node type.
    fn default() -> Self {
        Self {
            currency: "USD".into(),
            control_plane_hour: "0.10".into(),
            cpu_hour: "0.01".into(),
            memory_gib_hour: "0.002".into(),
            gpu_hour: BTreeMap::new(),
        }
    }
}

impl PriceListSpec {
    /// Returns the hourly price of one GPU in millionths. Case is ignored unless a model matches exactly.
    pub fn gpu_price(&self, model: &str) -> u64 {
        let similar = || self.gpu_hour.iter().find(|(name, _)| name.eq_ignore_ascii_case(model));
        let found = self.gpu_hour.get_key_value(model).or_else(similar);
        found.and_then(|(_, price)| parse_price(price)).unwrap_or(0)
    }
}

/// Returns a price in millionths, or `None` unless it has one to nine digits and at most six decimals.
pub fn parse_price(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let has_digits = |part: &str, max| (1..=max).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
    if !has_digits(whole, 9) || !has_digits(fraction, 6) {
        return None;
    }
    format!("{whole}{fraction:0<6}").parse().ok()
}

/// Validates a price list and returns all errors.
pub fn validate(list: &PriceList) -> Vec<Cause> {
    let name = &list.metadata.name;
    let spec = &list.spec;
    let mut errors = Vec::new();
    if name != PRICE_LIST_NAME {
        let message = format!("Invalid value: {name:?}: must be {PRICE_LIST_NAME:?}, because there is one price list");
        errors.push(Cause::invalid("metadata.name", message));
    }
    if spec.currency.len() != 3 || !spec.currency.bytes().all(|b| b.is_ascii_uppercase()) {
        let message = format!("Invalid value: {:?}: must be a code such as USD or EUR", spec.currency);
        errors.push(Cause::invalid("spec.currency", message));
    }
    if spec.gpu_hour.len() > MAX_GPU_MODELS {
        let message = format!("Too many: must have at most {MAX_GPU_MODELS} models");
        errors.push(Cause::invalid("spec.gpuHour", message));
    }

    let mut check = |field: &str, price: &str| {
        if parse_price(price).is_none() {
            let rule = "must be a number such as \"0.25\", from 0 to 999999999 and with at most six decimals";
            errors.push(Cause::invalid(field, format!("Invalid value: {price:?}: {rule}")));
        }
    };
    check("spec.controlPlaneHour", &spec.control_plane_hour);
    check("spec.cpuHour", &spec.cpu_hour);
    check("spec.memoryGiBHour", &spec.memory_gib_hour);
    for (model, price) in spec.gpu_hour.iter().take(MAX_GPU_MODELS) {
        check(&format!("spec.gpuHour[{model}]"), price);
    }
    errors
}
