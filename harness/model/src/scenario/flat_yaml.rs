//! Reads the top level of any YAML mapping, such as a manifest or a configuration of k3s, without judging its values.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// A mapping of which only the values at the top level matter.
pub(super) type Mapping = BTreeMap<String, Values>;

/// A value of k3s's configuration: a scalar, or a list of them. A mapping becomes an empty list.
#[derive(Debug, Default)]
pub(super) struct Values(pub(super) Vec<String>);

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;

        macro_rules! scalars {
            ($($method:ident: $kind:ty),*) => {
                $(fn $method<E: de::Error>(self, value: $kind) -> Result<Values, E> { Ok(Values(vec![value.to_string()])) })*
            };
        }

        impl<'de> Visitor<'de> for Any {
            type Value = Values;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("any value")
            }

            scalars!(visit_str: &str, visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_f64: f64);

            fn visit_unit<E: de::Error>(self) -> Result<Values, E> {
                Ok(Values::default())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Values, A::Error> {
                let mut all = Vec::new();
                while let Some(Values(one)) = list.next_element()? {
                    all.extend(one);
                }
                Ok(Values(all))
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Values, A::Error> {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(Values::default())
            }
        }

        deserializer.deserialize_any(Any)
    }
}
