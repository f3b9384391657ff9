//! Finds the line of a value in YAML. The parser tells a place only with an error, so this fails on purpose at that value.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The line of the key or the item at the end of a path. Items are named by their index.
pub(super) fn line(text: &str, path: &[String]) -> Option<usize> {
    let error = Seek(path).deserialize(yaml_serde::Deserializer::from_str(text)).err()?;
    error.location().map(|it| it.line())
}

/// The rest of the path.
#[derive(Clone, Copy)]
struct Seek<'p>(&'p [String]);

impl<'de> DeserializeSeed<'de> for Seek<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

/// Any scalar is an error, which is then as near as the path leads.
impl<'de> Visitor<'de> for Seek<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a path")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(is_next) =
            self.0.first().map_or(Ok(None), |_| map.next_key_seed(Key(self)))?
        {
            match is_next {
                true => map.next_value_seed(Seek(&self.0[1..]))?,
                false => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Err(Error::custom("here"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        if let Some(index) = self.0.first().and_then(|it| it.parse::<usize>().ok()) {
            (0..index).try_for_each(|_| items.next_element::<IgnoredAny>().map(drop))?;
            items.next_element_seed(Seek(&self.0[1..]))?;
        }
        Err(Error::custom("here"))
    }
}

/// Tells whether a key is the next step, and fails if it is the last.
struct Key<'p>(Seek<'p>);

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<bool, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<bool, E> {
        match self.0.0 {
            [last] if last == key => Err(E::custom("here")),
            path => Ok(path[0] == key),
        }
    }
}
