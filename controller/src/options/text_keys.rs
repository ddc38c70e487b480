//! Maps with numeric keys in an options file. TOML only has string keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serializer};

pub(super) fn serialize<S: Serializer>(
    map: &BTreeMap<u64, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(map.iter().map(|(id, addr)| (id.to_string(), addr)))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<u64, String>, D::Error> {
    let map = BTreeMap::<String, String>::deserialize(deserializer)?;
    map.into_iter()
        .map(|(id, addr)| {
            let parsed = id
                .parse()
                .map_err(|_| serde::de::Error::custom(format!("`{id}` is not a node id")))?;
            Ok((parsed, addr))
        })
        .collect()
}
