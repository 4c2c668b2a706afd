//! Compares the reader with `rmp_serde`'s, on every shape of serde's data model.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde::de::IgnoredAny;

use super::*;

type Numbers = (u8, u16, u32, u64, i8, i16, i32, i64, i128);
type Others = (bool, char, String, (), [u8; 3], Duration, Result<u8, String>);

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct UnitStruct;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Id(u128);

/// A recursive type that has every shape. Like a message that a later release has extended, `WithOptionalField` omits
/// its last field if that is `None`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Shape {
    Unit,
    Numbers(Numbers),
    Floats(f32, f64),
    Others(Others),
    Address(SocketAddr, Id, UnitStruct),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    WithOptionalField {
        list: Vec<Shape>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        added: Option<u32>,
    },
    Map(BTreeMap<u16, Option<Shape>>),
}

fn shapes() -> impl Strategy<Value = Shape> {
    let leaves = prop_oneof![
        Just(Shape::Unit),
        any::<Numbers>().prop_map(Shape::Numbers),
        (-9e9_f32..9e9, -9e99..9e99).prop_map(|(a, b)| Shape::Floats(a, b)),
        any::<Others>().prop_map(Shape::Others),
        any::<(([u8; 4], u16), u128)>().prop_map(|(address, id)| Shape::Address(
            address.into(),
            Id(id),
            UnitStruct
        )),
        vec(any::<u8>(), 0..300).prop_map(Shape::Bytes),
    ];
    leaves.prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            (vec(inner.clone(), 0..20), any::<Option<u32>>())
                .prop_map(|(list, added)| Shape::WithOptionalField { list, added }),
            btree_map(any::<u16>(), proptest::option::of(inner), 0..20).prop_map(Shape::Map),
        ]
    })
}

proptest! {
    #[test]
    fn decodes_rmp_serde_output_and_rejects_truncated_input(shape in shapes(), cut: prop::sample::Index) {
        let mut bytes = rmp_serde::to_vec(&shape).unwrap();
        prop_assert_eq!(&encode(&shape), &bytes);
        prop_assert!(decode::<Shape>(&bytes[..cut.index(bytes.len())]).is_err());
        // A byte that follows the value must be left unread, also when the value is skipped.
        bytes.push(7);
        let (mut rest, mut skipped) = (&bytes[..], &bytes[..]);
        prop_assert_eq!(take::<Shape>(&mut rest).unwrap(), shape);
        take::<IgnoredAny>(&mut skipped).unwrap();
        prop_assert_eq!([rest, skipped], [[7]; 2]);
    }

    /// Changes one byte. Either decoder may reject the result, but if both accept it, they must read the same value.
    #[test]
    fn corrupted_input_decodes_as_in_rmp_serde(shape in shapes(), position: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&shape);
        *position.get_mut(&mut bytes) = byte;
        if let (Ok(ours), Ok(theirs)) = (decode::<Shape>(&bytes), rmp_serde::from_slice::<Shape>(&bytes)) {
            prop_assert_eq!(encode(&ours), encode(&theirs));
        }
    }
}

#[test]
fn depth_lengths_and_ranges_are_checked() {
    // 0x91 begins an array of one element.
    let nested = |depth| decode::<IgnoredAny>(&[vec![0x91; depth], vec![0]].concat());
    assert!(nested(DEPTH_MAX - 1).is_ok());
    assert!(matches!(nested(DEPTH_MAX), Err(Error::DepthLimitExceeded)));
    // An array that declares 4 billion elements, and has one.
    assert!(decode::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff, 0]).is_err());
    assert!(decode::<(u8, u8)>(&encode(&(1, 2, 3))).is_err());
    assert!(decode::<u8>(&encode(&256)).is_err() && decode::<u64>(&encode(&-1)).is_err());
}

#[test]
fn nested_variants_are_limited() {
    #[derive(Deserialize)]
    enum Chain {
        End,
        Link(#[expect(dead_code, reason = "only its depth matters")] Box<Chain>),
    }
    let nested = |depth| [b"\x81\xa4Link".repeat(depth), b"\xa3End".to_vec()].concat();
    assert!(decode::<Chain>(&nested(VARIANTS_MAX)).is_ok());
    assert!(decode_named::<Chain>(&nested(DEPTH_MAX - 1)).is_ok());
    let deep = nested(100_000);
    for refused in [decode::<Chain>(&deep), decode_named::<Chain>(&deep)] {
        assert!(matches!(refused, Err(Error::DepthLimitExceeded)));
    }
    // An array of 256 short chains. Variants side by side do not add up to the limit.
    let siblings = [vec![0xdc, 1, 0], nested(2).repeat(256)].concat();
    assert!(decode::<Vec<Chain>>(&siblings).is_ok());
}
