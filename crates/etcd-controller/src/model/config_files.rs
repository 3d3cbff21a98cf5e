//! Decodes the files in an Etcd's ConfigMap.
//!
//! Most steps of a reconcile read them, and decoding YAML each time would take a third of its CPU time. So each thread
//! remembers the last few results, by the text that they were made from.

use std::{cell::RefCell, collections::HashMap};

use api::steward::StewardConfig;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The size of the cache. It fits the files of one Etcd during a change: one for each member, for two templates.
const MAX_REMEMBERED: usize = 32;

type Remembered<T> = RefCell<HashMap<String, Option<T>>>;

thread_local! {
    static STEWARD_CONFIGS: Remembered<StewardConfig> = RefCell::default();
    static ETCD_OPTIONS: Remembered<Map<String, Value>> = RefCell::default();
}

pub(crate) fn steward_config(text: &str) -> Option<StewardConfig> {
    STEWARD_CONFIGS.with(|remembered| decode(remembered, text))
}

pub(crate) fn etcd_options(text: &str) -> Option<Map<String, Value>> {
    ETCD_OPTIONS.with(|remembered| decode(remembered, text))
}

fn decode<T: DeserializeOwned + Clone>(remembered: &Remembered<T>, text: &str) -> Option<T> {
    let mut remembered = remembered.borrow_mut();
    if let Some(decoded) = remembered.get(text) {
        return decoded.clone();
    }
    if remembered.len() >= MAX_REMEMBERED {
        remembered.clear();
    }
    let decoded = serde_saphyr::from_str(text).ok();
    remembered.entry(text.to_owned()).or_insert(decoded).clone()
}
