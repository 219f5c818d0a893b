//! Seeded property tests of both encodings.

use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::codec::{FieldInfo, Shape};
use super::scheduler::Call;
use super::{Encoding, Message, count_values, executor, pieces};
use crate::decode::value_count;

fn accept(rng: &mut StdRng) -> Value {
    let task = |_| {
        let name: String = (0..rng.random_range(0..9)).map(|_| rng.random::<char>()).collect();
        let scalar = json!({ "value": f64::from(rng.random::<u16>()) / 8.0 });
        json!({
            "name": name,
            "task_id": { "value": name },
            "agent_id": { "value": "" },
            "data": data_encoding::BASE64.encode(&rng.random::<[u8; 7]>()),
            "resources": [{ "name": "cpus", "type": "SCALAR", "scalar": scalar }],
            "limits": { "cpus": scalar, "mem": { "value": "Infinity" } },
            "command": { "shell": rng.random::<bool>(), "arguments": [name, ""] },
            "max_completion_time": { "nanoseconds": rng.random::<i64>() },
        })
    };
    let launch = json!({ "task_infos": Vec::from_iter((0..3).map(task)) });
    json!({ "type": "ACCEPT", "accept": { "operations": [{ "type": "LAUNCH", "launch": launch }] } })
}

fn as_protobuf(json: &Value) -> Vec<u8> {
    Encoding::Json.decode::<Call>(json.to_string().as_bytes()).expect("valid").encode_to_vec()
}

#[test]
fn a_call_is_the_same_in_both_encodings() {
    for seed in 0..200 {
        let json = accept(&mut StdRng::seed_from_u64(seed));
        let call: Call = Encoding::Protobuf.decode(&as_protobuf(&json)).expect("valid");
        assert_eq!(call.to_json(), json, "seed {seed}");
        assert!(Encoding::Json.record(&call).is_ascii(), "seed {seed}");
    }
}

#[test]
fn a_large_call_is_the_same_in_pieces_and_weighs_less() {
    for seed in 0..10 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut json = accept(&mut rng);
        json["accept"]["operations"] =
            (0..100).map(|_| accept(&mut rng)["accept"]["operations"][0].take()).collect();
        for text in [format!("{json}"), format!("{json:#}")] {
            assert_eq!(
                pieces::decode(Encoding::Json, text.as_bytes()).expect("valid").to_json(),
                json
            );
            assert!(pieces::weigh_json(text.as_bytes()) < value_count::of_value(&json) / 4);
            assert!(
                pieces::decode(Encoding::Json, &text.as_bytes()[..rng.random_range(0..text.len())])
                    .is_err()
            );
        }
        json["accept"]["operations"][7]["launch"]["task_infos"][1]["command"]["arguments"] =
            vec![""; 50_000].into();
        assert!(pieces::weigh_json(json.to_string().as_bytes()) > 50_000);
        assert!(pieces::weigh_protobuf(&as_protobuf(&json)) > 50_000);
    }
}

#[test]
fn a_damaged_call_is_refused_or_stays_within_its_count() {
    let mut refused = 0;
    for seed in 0..2000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut bytes = as_protobuf(&accept(&mut rng));
        let at = rng.random_range(3..bytes.len());
        assert!(Encoding::Protobuf.decode::<Call>(&bytes[..at]).is_err(), "seed {seed}");
        bytes[at] = rng.random();
        match Encoding::Protobuf.decode::<Call>(&bytes) {
            // JSON also counts each list.
            Ok(call) => {
                assert!(value_count::of_value(&call.to_json()) <= count_values::<Call>(&bytes) + 16)
            }
            Err(_) => refused += 1,
        }
    }
    assert!((100..1900).contains(&refused), "{refused}");
}

#[test]
fn a_required_field_must_be_present() {
    let subscribe = |info: &[u8]| {
        let length = info.len() as u8;
        Encoding::Protobuf
            .decode::<Call>(&[&[0x10, 1, 0x1a, length + 2, 0x0a, length], info].concat())
    };
    assert!(subscribe(b"\x0a\x00\x12\x01n").is_ok());
    assert!(subscribe(b"\x12\x01n").is_err());
}

#[test]
fn the_schema_is_within_the_bounds_of_the_scan() {
    fn check(fields: &[FieldInfo], depth: usize) {
        for field in fields {
            assert!(field.tag < 64 && depth < 20, "{}", field.name);
            if let Shape::Message(inner) = field.shape {
                check(inner(), depth + 1);
            }
        }
    }
    check(Call::fields(), 0);
    check(executor::Call::fields(), 0);
}
