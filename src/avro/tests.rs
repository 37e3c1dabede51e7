use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::Schema;

const TREE: &str = r#"{"type":"record","name":"a.Tree","fields":[
    {"name":"label","type":["null","string","double",{"type":"bytes","logicalType":"decimal","scale":3}]},
    {"name":"children","type":{"type":"map","values":"Tree"}}]}"#;

fn decode(schema: &str, datum: &[u8]) -> Result<String, super::Error> {
    Schema::parse(schema, &[]).unwrap().decode(datum)
}

#[test]
fn recursive_types_and_sized_blocks_decode() {
    assert_eq!(
        decode(TREE, b"\x06\x02\xfb\x01\x08\x02k\x00\x00\x00").unwrap(),
        r#"{"label":-0.005,"children":{"k":{"label":null,"children":{}}}}"#
    );
}

#[test]
fn malformed_and_unbounded_data_is_rejected() {
    for (schema, datum) in [
        (r#""string""#, &b"\x06ab"[..]),
        (r#""string""#, b"\x02ab"),
        (r#""string""#, b"\x02\xff"),
        (r#""bytes""#, b"\x01"),
        (r#""long""#, &[0xff; 11]),
        (r#"["null"]"#, b"\x02"),
        (
            r#"{"type":"array","items":"null"}"#,
            b"\xfe\xff\xff\xff\x7f\x00",
        ),
        (
            r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#,
            b"",
        ),
    ] {
        assert!(decode(schema, datum).is_err(), "{schema}");
    }
}

#[test]
fn named_types_must_be_defined() {
    assert!(Schema::parse(r#""a.Tree""#, &[]).is_err());
    assert!(Schema::parse(r#""a.Tree""#, &[TREE.to_owned()]).is_ok());
}

#[test]
fn two_different_definitions_of_a_name_are_ambiguous_but_readable() {
    let status = |symbols| format!(r#"{{"type":"enum","name":"Status","symbols":{symbols}}}"#);
    let old = status(r#"["PAID"]"#);
    let new = status(r#"["OPEN","PAID"]"#);
    let schema = Schema::parse(r#""Status""#, &[old, new]).unwrap();
    assert!(schema.check_unambiguous().is_err());
    assert_eq!(schema.decode(b"\x02").unwrap(), r#""PAID""#);
    for (from, to, ambiguous) in [
        (
            r#""values":"Tree""#,
            r#""values":"a.Tree","doc":"d""#,
            false,
        ),
        (r#""values":"Tree""#, r#""values":"int""#, true),
        (r#""scale":3"#, r#""scale":2"#, true),
        (r#""null","#, "", true),
        ("label", "title", true),
    ] {
        let schema = Schema::parse(TREE, &[TREE.replace(from, to)]).unwrap();
        assert_eq!(schema.check_unambiguous().is_err(), ambiguous, "{to}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_give_json_or_an_error(datum in prop::collection::vec(prop_oneof![Just(0_u8), 0..8_u8, any::<u8>()], 0..12)) {
        if let Ok(json) = decode(TREE, &datum) {
            prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
        }
    }
}
