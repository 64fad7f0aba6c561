//! Messages of real stations. `tests/v2x/test_signatures.py` has whole chains, and every verdict.

use std::hint::black_box;

use super::*;

/// From the tests of the crate geonetworking 0.4.2: MIT, Copyright (c) 2023 consider it GmbH.
const CAR: &str = "\
    1200050103810040038081bd20500280009901001400cab0a5283d0a2cd554cf1c7f37a307c6b64482cc0bbf00000000\
    07d100000202a5283d0a54cf405a4484146e62110880b80b800047a7ce48bbf101540882988a8f341262010a00287300\
    00cbff7d005431920009dfbfd826758f10077f001d40104c698095f7f5c6065c6414062bbf80704b3b1ec0081dfbf682\
    7098f10031efe01c136cc78801677efd609e863b000b3bf8cb047eb1c4004fdfc5a823dd8e20027efe2c411cec670013\
    f7efa609ce636000b340012400023aff2155e967810101800300805d5dcbeefbe7d22d3083000000000025479a858600\
    01e0010780012481040301fffc80012581050401ffffff80018c81050402ffffe000018d8002027e810201018002027f\
    81020101000203ff80808384161101f58b0a448db060459621ec8baff0b235d35dc5e0d97b3eee12c15ee781809c2835\
    d1d57e2892d9b86675d80a4b757c55498f5841f0c5cae77a4dd4c34a747c0a34d82b5f2835dec99e394559de3d5e4043\
    0a5c7a7e6e2606369b6a96b12c8083f6d40f3794f102f337e2a8b72a82f9cae8f67f9f32f4e4612243956aab816b9271\
    3911d7b6e2936fc4ef792e415502580f4ef5ca4c126dd9767fab9c87d736a5";
const ROADSIDE_UNIT: &str = "\
    120050010381004003804220500200001e01003c0000e06a0170d0287d18011c7f7bb807d72553000000000000000007\
    d10000020200c39035180700fa448c970e641eea7ffffffc2257b75e8040012400023aee28a5dc9d81010180030080fb\
    9fe6571f7ce7f91083000000000025694dff840030010780012481040301fffc80012581050401ffffff800189810302\
    01e080018a81030201c080018b81070601640001ffff00018d8002406b8103020180808082102598e933f0efd80407f1\
    4d08ae1c582798a64c5c6e8fe74fa92c2099a85fae80802ec8a2e56a76246fe35cc71ae0805c2acc1b8313f3a6adef84\
    2c8c7bfbc5d84454509a7eb1a671525c09f2b2c96c7e61c0b993dcd508cd191bf8e964c9944ac88080f4f68b098da7d5\
    0a876735fc3315db74573ca045c53ec0e0195e2d9bdd4b61cf5e48fad95759ecffe7d94052739af3f4bcb01de6008920\
    e87904bf1c80a2e6b9";

/// Where the signed data begins, behind the basic header, the version and the choice.
const START: usize = 6;

/// A verifier that knows the sender, whose authority is not public, and the time of the message.
fn knowing(payload: &[u8]) -> (Verifier, Arc<Trusted>, u64) {
    let signed = Signed::read(&payload[START..]).unwrap();
    let verifier =
        Verifier::new(Trust::default(), Duration::from_secs(2), Duration::ZERO, NonZeroUsize::MIN);
    assert_eq!(verifier.verify(payload, signed.generated), Err(Unverified::Untrusted));
    let Signatory::Certificate(certificate) = signed.signatory else { panic!("a digest") };
    let station = Arc::new(certificate.into_root().unwrap());
    verifier.stations.lock().put(id_of(&station.hash), Arc::clone(&station));
    (verifier, station, signed.generated)
}

#[test]
fn a_captured_cam_is_valid_at_its_time_only() {
    for payload in [CAR, ROADSIDE_UNIT].map(|it| hex::decode(it).unwrap()) {
        let (verifier, station, time) = knowing(&payload);
        assert_eq!(verge_v2x::signed_at(&payload), Some(time));
        let verdicts = [time, time - 2_001, time + 2_001, station.validity.end]
            .map(|now| verifier.verify(&payload, now));
        let stale = Err(Unverified::Stale);
        assert_eq!(verdicts, [Ok(id_of(&station.hash)), stale, stale, Err(Unverified::Expired)]);
    }
}

#[test]
fn security_no_altered_or_shortened_message_is_valid() {
    let payload = hex::decode(CAR).unwrap();
    let (verifier, _, time) = knowing(&payload);
    for place in START..payload.len() {
        assert!(verifier.verify(&payload[..place], time).is_err());
        for bits in [0x04, 0x80, 0xff] {
            let mut altered = payload.clone();
            altered[place] ^= bits;
            assert!(verifier.verify(&altered, time).is_err(), "{place} {bits}");
        }
    }
}

#[test]
#[ignore = "a benchmark"]
#[allow(clippy::disallowed_methods, reason = "it measures time")]
fn bench_a_known_signer_against_the_bare_check() {
    let payload = hex::decode(CAR).unwrap();
    let (verifier, station, time) = knowing(&payload);
    let signed = Signed::read(&payload[START..]).unwrap();
    let signature = &payload[payload.len() - 66..];
    let by_digest =
        [&payload[..=START], signed.data, &[0x80], &id_of(&station.hash), signature].concat();
    let cases: [(&str, &dyn Fn() -> bool); 3] = [
        ("bare ECDSA", &|| station.has_signed(black_box(signed.data), &signed.signature)),
        ("with a digest", &|| verifier.verify(black_box(&by_digest), time).is_ok()),
        ("with a certificate", &|| verifier.verify(black_box(&payload), time).is_ok()),
    ];
    let mut least = [f64::MAX; 3];
    for round in 0..300 {
        let start = std::time::Instant::now();
        assert!((0..100).all(|_| cases[round % 3].1()));
        least[round % 3] = least[round % 3].min(start.elapsed().as_secs_f64() * 1e4);
    }
    for ((name, _), micros) in cases.iter().zip(least) {
        println!("{name}: {micros:.1} µs, {:.2} times", micros / least[0]);
    }
}
