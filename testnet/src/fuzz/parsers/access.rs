//! Fuzz targets for the port lists of policies, and for counting the values of request bodies.

use gossip_core::resource_set::Ports;
use starling_api::decode::value_count::{of_apply_request, of_json, of_value};

use super::ensure;
use crate::fuzz::{Fate, Input, Kind};

pub(super) fn seeds() -> [Input; 3] {
    [
        (Kind::Ports, "8000-8099,1,65535,8100"),
        (Kind::ValueCount, r#"{"a\"": [1, [], {"\\": {}}, ",{["], "b": null}"#),
        (Kind::ValueCount, r#"{"file": "[web]\nenv = { A.b = \"1\" }\n"}"#),
    ]
    .map(|(kind, text)| Input { kind, bytes: text.into() })
}

pub(in crate::fuzz) fn ports(text: &str) -> Result<Fate, String> {
    let Ok(ports) = text.parse::<Ports>() else { return Ok(Fate::Refused) };
    ensure(ports.iter().next() > Some(0), "it has no port, or port 0")?;
    ensure(ports.to_string().parse() == Ok(ports), "the list does not round-trip")?;
    Ok(Fate::Taken)
}

pub(in crate::fuzz) fn value_count(bytes: &[u8]) -> Result<Fate, String> {
    ensure(of_apply_request(bytes) >= of_json(bytes), "a file lowers the count")?;
    let Ok(value) = serde_json::from_slice(bytes) else { return Ok(Fate::Refused) };
    ensure(of_json(bytes) >= of_value(&value), "it has more values than were counted")?;
    Ok(Fate::Taken)
}
