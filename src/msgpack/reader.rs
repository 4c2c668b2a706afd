//! A serde `Deserializer` on the MessagePack parser in `rmp`, for exactly the forms that `rmp_serde` writes by default.
//!
//! `rmp_serde`'s deserializer offers every MessagePack type to every visitor. For this crate's 700 visitors that would
//! be a quarter of all compiled code. `Reader` reads only the type that a visitor asks for.

use std::io::ErrorKind;

use rmp::Marker;
use rmp::decode as parse;
use rmp_serde::decode::Error as Cause;
use serde::de::value::BorrowedBytesDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Visitor};

/// A decoding error. It is boxed, so that the `Result` of each decoded field stays small.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Error(pub(super) Box<Cause>);

type Result<T> = std::result::Result<T, Error>;

impl de::Error for Error {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        fail(Cause::Syntax(message.to_string()))
    }
}

#[cold]
fn fail(cause: impl Into<Cause>) -> Error {
    Error(Box::new(cause.into()))
}

fn truncated() -> Error {
    fail(Cause::InvalidDataRead(ErrorKind::UnexpectedEof.into()))
}

pub(super) struct Reader<'de> {
    /// The input that has not been read yet.
    pub(super) rest: &'de [u8],
    /// Limits the nesting of arrays and maps. Entering one subtracts 1, and the result must stay above 0.
    pub(super) depth_left: usize,
    /// How many more enum variants may be nested in the current one.
    pub(super) variants_left: usize,
}

/// The elements of an array, or the entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// How many elements or entries have not been read yet.
    left: u32,
}

/// An enum's variant: a name, or a map from the name to its content.
struct Variant<'a, 'de> {
    name: &'de [u8],
    content: Option<&'a mut Reader<'de>>,
}

impl<'de> Reader<'de> {
    fn peek(&self) -> Result<Marker> {
        self.rest.first().copied().map(Marker::from_u8).ok_or_else(truncated)
    }

    /// Consumes the next byte if it is `marker`, and returns whether it was.
    fn consume_if(&mut self, marker: Marker) -> bool {
        self.rest.strip_prefix(&[marker.to_u8()]).map(|rest| self.rest = rest).is_some()
    }

    #[inline(never)]
    fn read_unsigned(&mut self) -> Result<u64> {
        parse::read_int(&mut self.rest).map_err(fail)
    }

    /// Reads a string or a byte string.
    #[inline(never)]
    fn read_bytes(&mut self) -> Result<&'de [u8]> {
        let length = match self.peek()? {
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => parse::read_bin_len(&mut self.rest),
            _ => parse::read_str_len(&mut self.rest),
        };
        self.rest.split_off(..length.map_err(fail)? as usize).ok_or_else(truncated)
    }

    /// Reads the bytes of a 128-bit integer, which `rmp_serde` writes as a byte string.
    fn read_int128_bytes(&mut self) -> Result<[u8; 16]> {
        self.read_bytes()?.try_into().map_err(|_| fail(Cause::OutOfRange))
    }

    #[inline(never)]
    fn enter_array(&mut self) -> Result<Items<'_, 'de>> {
        let length = parse::read_array_len(&mut self.rest).map_err(fail)?;
        self.enter_items(length)
    }

    /// Enters an array or map of `length` items, after checking the depth limit. Each item takes at least a byte, so a
    /// `length` beyond the remaining input is refused before a visitor allocates for it.
    fn enter_items(&mut self, length: u32) -> Result<Items<'_, 'de>> {
        if self.depth_left <= 1 {
            return Err(fail(Cause::DepthLimitExceeded));
        } else if length as usize > self.rest.len() {
            return Err(truncated());
        }
        self.depth_left -= 1;
        Ok(Items { reader: self, left: length })
    }
}

impl Items<'_, '_> {
    /// Leaves the array or map. Fails if the visitor has not read all of its items.
    fn leave(self) -> Result<()> {
        self.reader.depth_left += 1;
        if self.left == 0 { Ok(()) } else { Err(de::Error::custom("too many elements")) }
    }
}

/// Defines each listed `Deserializer` method as a call of the method `$to`. Arguments other than the visitor are
/// ignored.
macro_rules! forward {
    ($to:ident: $($name:ident($($hint:ty),*))*) => {$(
        fn $name<V: Visitor<'de>>(self, $(_: $hint,)* visitor: V) -> Result<V::Value> {
            self.$to(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    forward!(deserialize_u64: deserialize_u8() deserialize_u16() deserialize_u32());
    forward!(deserialize_any: deserialize_bool() deserialize_unit() deserialize_f32() deserialize_f64());
    forward!(deserialize_any: deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64());
    forward!(deserialize_any: deserialize_bytes() deserialize_byte_buf() deserialize_ignored_any());
    forward!(deserialize_str: deserialize_char() deserialize_string() deserialize_identifier());
    forward!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&str, usize));
    forward!(deserialize_seq: deserialize_struct(&str, &[&str]));

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let (marker, rest) = (self.peek()?, &mut self.rest);
        match marker {
            Marker::Null => parse::read_nil(rest).map_err(fail).and_then(|()| visitor.visit_unit()),
            Marker::True | Marker::False => {
                visitor.visit_bool(parse::read_bool(rest).map_err(fail)?)
            }
            Marker::F32 => visitor.visit_f32(parse::read_f32(rest).map_err(fail)?),
            Marker::F64 => visitor.visit_f64(parse::read_f64(rest).map_err(fail)?),
            Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                visitor.visit_i64(parse::read_int(rest).map_err(fail)?)
            }
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                self.deserialize_str(visitor)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                visitor.visit_borrowed_bytes(self.read_bytes()?)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                self.deserialize_seq(visitor)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => self.deserialize_map(visitor),
            _ => self.deserialize_u64(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(self.read_unsigned()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(u128::from_be_bytes(self.read_int128_bytes()?))
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(i128::from_be_bytes(self.read_int128_bytes()?))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(str::from_utf8(self.read_bytes()?).map_err(fail)?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.consume_if(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.enter_array()?.leave()?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.enter_array()?;
        let value = visitor.visit_seq(&mut items)?;
        items.leave()?;
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = parse::read_map_len(&mut self.rest).map_err(fail)?;
        let mut items = self.enter_items(length)?;
        let value = visitor.visit_map(&mut items)?;
        items.leave()?;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_content = self.consume_if(Marker::FixMap(1));
        visitor
            .visit_enum(Variant { name: self.read_bytes()?, content: has_content.then_some(self) })
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left as usize)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>> {
        self.content.ok_or_else(|| de::Error::custom("a variant lacks its content"))
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(BorrowedBytesDeserializer::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn unit_variant(self) -> Result<()> {
        self.content.map_or(Ok(()), |reader| parse::read_nil(&mut reader.rest).map_err(fail))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        let reader = self.content()?;
        let left = reader.variants_left;
        reader.variants_left =
            left.checked_sub(1).ok_or_else(|| fail(Cause::DepthLimitExceeded))?;
        let value = seed.deserialize(&mut *reader)?;
        reader.variants_left = left;
        Ok(value)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }
}
