//! Compressed elements. The models of lists and hashes convert theirs with [`AnyForms`].

use std::sync::{Arc, LazyLock};

use super::session;
use crate::compression::codec::Encoder;
use crate::value::compressed::{Compressible, Converter, NewForm, RATIO_MAX};
use crate::value::digest::of_value;
use crate::value::hash::Hash;
use crate::value::list::{List, ListEnd};
use crate::value::listpack::Element;
use crate::value::rdb::{self, Dialect};
use crate::value::{ExpiryUpdate, Thresholds, Typed, Value};
use larder_base::rng::Rng;

static ENCODERS: LazyLock<[Encoder; 2]> = LazyLock::new(|| {
    [0, 7].map(|number| {
        Encoder::new(&session(number.into()), number, &Arc::default(), 0).expect("a dictionary")
    })
});

fn compress(encoder: &Encoder, plain: &[u8]) -> Option<NewForm> {
    let block = encoder.compress(plain)?;
    Some(NewForm::compressed(
        block.content(),
        plain,
        encoder.dictionary.clone(),
    ))
}

/// Gives half of the strings a random form: plain, or compressed with one of two dictionaries.
pub(crate) struct AnyForms<'a>(pub(crate) &'a mut Rng);

impl AnyForms<'_> {
    /// Runs a few steps of a pass, and sometimes begins a new one.
    pub(crate) fn run(&mut self, collection: &mut dyn Compressible) {
        for _ in 0..self.0.below(4) {
            if !collection.convert_step(self) {
                collection.restart_pass();
            }
        }
    }
}

impl Converter for AnyForms<'_> {
    fn wants(&mut self, element: Element<'_>) -> bool {
        !matches!(element, Element::Int(_)) && self.0.below(2) == 0
    }

    fn convert(&mut self, element: Element<'_>) -> Option<NewForm> {
        match ENCODERS.get(self.0.below(3) as usize) {
            Some(encoder) => element.with_bytes(|plain| compress(encoder, plain)),
            None => Some(NewForm::Plain(element.to_vec())),
        }
    }
}

/// Compresses each plain string, and counts those bytes.
#[derive(Default)]
struct CompressAll {
    bytes: usize,
}

impl Converter for CompressAll {
    fn wants(&mut self, element: Element<'_>) -> bool {
        matches!(element, Element::Bytes(_))
    }

    fn convert(&mut self, element: Element<'_>) -> Option<NewForm> {
        self.bytes += element.len();
        element.with_bytes(|plain| compress(&ENCODERS[0], plain))
    }
}

fn list_and_hash(values: &[Vec<u8>]) -> [Value; 2] {
    let thresholds = Thresholds::default();
    let mut list = List::new();
    let mut hash = Hash::new();
    for (number, value) in values.iter().enumerate() {
        list.push(ListEnd::Right, std::iter::once(&value[..]), &thresholds);
        hash.set(
            &number.to_le_bytes(),
            value,
            ExpiryUpdate::Clear,
            &thresholds,
            0,
        );
    }
    [list.into_value(), hash.into_value()]
}

#[test]
fn a_step_is_short_and_a_pass_reaches_each_element() {
    let values: Vec<Vec<u8>> = (0..20_000).map(session).collect();
    for mut value in list_and_hash(&values) {
        let collection = value.compressible_mut().expect("it is large");
        let mut has_more = true;
        while has_more {
            let mut converter = CompressAll::default();
            has_more = collection.convert_step(&mut converter);
            assert!(converter.bytes <= 16 * 1024, "{} bytes", converter.bytes);
        }
        assert_eq!(collection.compressed().totals().values, 20_000);
    }
}

#[test]
fn a_pass_misses_no_job_of_a_queue_that_is_in_use() {
    let values: Vec<Vec<u8>> = (0..5_000).map(session).collect();
    for (pushed, popped) in [
        (ListEnd::Left, ListEnd::Right),
        (ListEnd::Right, ListEnd::Left),
    ] {
        let [Value::List(mut list), _] = list_and_hash(&values) else {
            unreachable!("the first is a list");
        };
        let mut converter = CompressAll::default();
        while list
            .chunks_mut()
            .expect("it is long")
            .convert_step(&mut converter)
        {
            list.pop(popped, 10, &Thresholds::default());
            list.push(
                pushed,
                [&b"1"[..]; 2_000].into_iter(),
                &Thresholds::default(),
            );
        }
        assert!(
            !list
                .as_ref()
                .iter()
                .any(|it| matches!(it, Element::Bytes(_)))
        );
    }
}

#[test]
fn no_element_shrinks_beyond_the_greatest_ratio() {
    let values = [100, 20_000, 300_000, 2 << 20].map(|length| vec![b'a'; length]);
    for mut value in list_and_hash(&values) {
        let plain = value.encode();
        let collection = value.compressible_mut().expect("it is large");
        while collection.convert_step(&mut CompressAll::default()) {}

        assert_eq!(collection.compressed().totals().values, 4);
        assert!(value.heap_bytes() >= plain.len() / RATIO_MAX);
        assert!(value.heap_bytes() < 2 * plain.len() / RATIO_MAX);
        assert!(value.encode() == plain);
    }
}

#[test]
fn elements_stay_compressed_only_for_a_reader_with_their_dictionary() {
    let values: Vec<Vec<u8>> = (0..300).map(session).collect();
    let dictionary = &ENCODERS[0].dictionary;
    let thresholds = Thresholds::default();
    let digest = |value: &Value| of_value(value.as_ref(), 1, 0);

    for mut value in list_and_hash(&values) {
        let collection = value.compressible_mut().expect("it is large");
        while collection.convert_step(&mut AnyForms(&mut Rng::seeded(1))) {}
        let mut bytes = Vec::new();
        rdb::encode(value.as_ref(), Dialect::Stored(1), &mut bytes);

        let copy = rdb::decode_stored(&bytes, &thresholds, Some(dictionary)).expect("a value");
        assert_eq!(digest(&copy), digest(&value));
        let kept = copy.as_ref().compressible().expect("it is large");
        assert!(kept.compressed().dictionary_numbers().eq([0]));

        let plain = rdb::expand(&bytes, Some(dictionary)).expect("a value");
        assert_eq!(
            Value::decode(&plain).as_ref().map(digest),
            Some(digest(&value))
        );
        assert!(
            Value::decode(&bytes).is_none(),
            "a client's payload is expanded"
        );

        // Whatever is accepted can be read without a panic.
        for at in (0..bytes.len()).step_by(97) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x41;
            if let Ok(copy) = rdb::decode_stored(&damaged, &thresholds, Some(dictionary)) {
                digest(&copy);
            }
        }
    }
}
