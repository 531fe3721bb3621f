//! Makes values of any type that serde decodes, so that each variant of each enum within it occurs
//! at least once.
//!
//! The variants come from serde's own lists, so a new one cannot be forgotten. Options are present,
//! and collections have one element. Each field gets another number, which needs the width of its
//! type. So the bytes change if a field is added, removed or widened, and the meaning changes if
//! two fields swap their places.

use std::any::type_name;
use std::collections::{BTreeSet, VecDeque};

use serde::Deserialize;
use serde::de::value::Error;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// Values that cover all variants within `T`.
pub fn all_variants<T: Deserialize<'static>>() -> Vec<T> {
    let mut maker = Maker {
        plans: VecDeque::from([Vec::new()]),
        ..Maker::default()
    };
    let mut values = Vec::new();
    while let Some(plan) = maker.plans.pop_front() {
        maker.plan = plan;
        maker.enums = 0;
        maker.fields = 0;
        values.push(
            T::deserialize(&mut maker).unwrap_or_else(|why| panic!("{}: {why}", type_name::<T>())),
        );
    }
    values
}

#[derive(Default)]
struct Maker {
    /// The variant for each enum of the present value, in the order in which they occur. Further
    /// ones get their first.
    plan: Vec<u32>,
    /// The plans of the values that remain.
    plans: VecDeque<Vec<u32>>,
    /// The enums for whose variants there are plans.
    planned: BTreeSet<&'static str>,
    /// Enums and simple fields of the present value so far.
    enums: usize,
    fields: u8,
}

impl Maker {
    fn next_number(&mut self) -> u8 {
        self.fields = self.fields.wrapping_add(1);
        self.fields
    }

    fn next_letter(&mut self) -> &'static str {
        let at = usize::from(self.next_number() % 26);
        &"abcdefghijklmnopqrstuvwxyz"[at..=at]
    }

    /// Chooses the variant of an enum. At its first occurrence, each other variant gets a plan.
    fn next_variant(&mut self, name: &'static str, variants: u32) -> u32 {
        if self.planned.insert(name) {
            self.plans.extend(
                (1..variants).map(|variant| [&self.plan[..self.enums], &[variant]].concat()),
            );
        }
        if self.enums == self.plan.len() {
            self.plan.push(0);
        }
        self.enums += 1;
        self.plan[self.enums - 1]
    }
}

/// Methods for numbers. Each adds the number of the field to a base that the next smaller type
/// cannot hold.
macro_rules! numbers {
    ($($method:ident $visit:ident $base:expr;)*) => {$(
        fn $method<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(add($base, self.next_number()))
        }
    )*};
}

fn add<N: From<u8> + std::ops::Add<Output = N>>(base: N, number: u8) -> N {
    base + N::from(number)
}

impl Deserializer<'static> for &mut Maker {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 0;
        deserialize_u16 visit_u16 1_000;
        deserialize_u32 visit_u32 100_000;
        deserialize_u64 visit_u64 10_000_000_000;
        deserialize_u128 visit_u128 100_000_000_000_000_000_000;
        deserialize_i32 visit_i32 -100_000;
        deserialize_i64 visit_i64 -10_000_000_000;
        deserialize_f32 visit_f32 0.5;
        deserialize_f64 visit_f64 0.5;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_bool<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.next_number() % 2 == 1)
    }

    fn deserialize_str<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.next_letter())
    }

    fn deserialize_bytes<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.next_letter().as_bytes())
    }

    fn deserialize_string<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'static>>(
        self,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements {
            maker: self,
            left,
            restart_at: None,
        })
    }

    fn deserialize_map<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Elements {
            maker: self,
            left: 1,
            restart_at: None,
        })
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        name: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // openraft refuses a membership unless its voter, in the first field, is also its node, in
        // the second.
        let restart_at = (name == "Membership").then_some(self.fields);
        visitor.visit_seq(Elements {
            maker: self,
            left: fields.len(),
            restart_at,
        })
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = self.next_variant(type_name::<V::Value>(), variants.len() as u32);
        visitor.visit_enum(Variant {
            maker: self,
            variant,
        })
    }

    fn deserialize_any<V: Visitor<'static>>(self, _: V) -> Result<V::Value, Error> {
        panic!("add a method for {} to this file", type_name::<V::Value>())
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'static>>
        i8 i16 char byte_buf unit_struct tuple_struct identifier ignored_any
    }
}

/// The fields of a struct or tuple, or the elements of a collection.
struct Elements<'a> {
    maker: &'a mut Maker,
    left: usize,
    /// If set, the numbers of each element start after this one.
    restart_at: Option<u8>,
}

impl SeqAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        if let Some(number) = self.restart_at {
            self.maker.fields = number;
        }
        seed.deserialize(&mut *self.maker).map(Some)
    }
}

impl MapAccess<'static> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'static>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'static>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.maker)
    }
}

/// The chosen variant of an enum.
struct Variant<'a> {
    maker: &'a mut Maker,
    variant: u32,
}

impl EnumAccess<'static> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((
            seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.variant))?,
            self,
        ))
    }
}

impl VariantAccess<'static> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.maker)
    }

    fn tuple_variant<V: Visitor<'static>>(
        self,
        fields: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.maker.deserialize_tuple(fields, visitor)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.maker.deserialize_tuple(fields.len(), visitor)
    }
}

#[test]
fn nested_variants_are_found() {
    let found = all_variants::<(Result<u8, Result<bool, u16>>, u8)>();
    assert_eq!(
        found,
        [(Ok(1), 2), (Err(Ok(true)), 2), (Err(Err(1_001)), 2)]
    );
}
