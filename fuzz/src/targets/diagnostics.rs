//! Fuzzes the input of `etcdctl doctor`: support bundles and `/metrics`.

use std::io::Read as _;

use doctor::{Evidence, Scrape};
use serde_json::{Value, json};

use super::Iteration;
use crate::mutate::FuzzRng;

/// Replaces or deletes some values. Types are preserved, so that the bundle still parses and reaches the rules.
fn mutate_json(value: &mut Value, rng: &mut FuzzRng<'_>) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, _| !rng.one_in(60));
            fields.values_mut().for_each(|field| mutate_json(field, rng));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| mutate_json(item, rng)),
        _ if !rng.one_in(15) => {}
        Value::Number(number) if number.is_f64() => *value = json!(rng.pick(&[0.0, 1.0, -1.0, 1e308, -1e308])),
        Value::Number(_) => *value = json!(rng.pick(&[0, 1, 5000, i64::MAX])),
        Value::String(_) => *value = json!(rng.pick(&["", "\x1b[2J", "fsync", "`ä"])),
        _ => {}
    }
}

pub(crate) fn bundles() -> Iteration {
    let (compressed, mut file) = (include_bytes!("../../../tests/data/doctor-bundle-1.json.gz"), Vec::new());
    flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut file).expect("gzip");
    let evidence = Evidence::from_bundle(&file).expect("a bundle");
    let lines = evidence.probes[0].scrapes[0]
        .series
        .iter()
        .map(|(series, value)| format!("{series} {value}\n"));
    let seeds = [lines.collect::<String>().into_bytes()];
    let valid = json!(evidence);
    Box::new(move |rng| {
        let mut mutated = valid.clone();
        mutate_json(&mut mutated, rng);
        let Ok(mut evidence) = serde_json::from_value::<Evidence>(mutated) else {
            return;
        };
        let metrics = rng.mutated(&seeds, &[b"{", b"\"", b"NaN", b"+Inf", b"\n", b"le=\""]);
        if let Some(probe) = evidence.probes.first_mut() {
            probe.scrapes.extend(Scrape::parse(&String::from_utf8_lossy(&metrics), 4000));
        }
        let text = doctor::diagnose(&evidence).to_string();
        assert!(!text.contains('\x1b'), "{text:?}");
    })
}
