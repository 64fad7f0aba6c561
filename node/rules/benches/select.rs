//! A rule that filters and selects three fields of 256 bytes of JSON, beside parsing that JSON.

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use verge_rules::{Map, Query, Schemas};

const PAYLOAD: &str = r#"{"vin":"VRGAB12C3DE456789","lat":48.137154,"lon":11.576124,"speed":38.9,"heading":271.5,"gear":"D","soc":71,"odo_m":48211930,"lane":2,"lamps":12,"belt":true,"outside":-7.5,"tyres":[2.25,2.5,2.75,3.0],"trip":"T-90","sent":1767225600100,"mode":"eco-modexxx"}"#;

const SQL: &str = "SELECT payload.lat AS lat, payload.lon AS lon, payload.speed AS speed FROM 't' WHERE speed > 36";

fn select(criterion: &mut Criterion) {
    assert_eq!(PAYLOAD.len(), 256);
    let query = Query::compile(SQL, &Schemas::default()).expect("the statement is valid");
    let input = Map::from_iter([("payload".into(), PAYLOAD.into())]);
    assert!(matches!(query.run(&input, 0), Ok(Some(rows)) if rows[0].len() == 3));
    criterion.bench_function("rule", |bench| bench.iter(|| query.run(black_box(&input), 0)));
    criterion.bench_function("serde_json", |bench| {
        bench.iter(|| serde_json::from_slice::<serde_json::Value>(black_box(PAYLOAD.as_bytes())));
    });
}

criterion_group!(benches, select);
criterion_main!(benches);
