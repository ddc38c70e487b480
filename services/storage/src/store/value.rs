//! The parameters of statements, and the values of rows.

use super::StoreError;

/// A value of one of the three column types. A null has a type too, because PostgreSQL needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Integer(Option<i64>),
    Text(Option<String>),
    Bytes(Option<Vec<u8>>),
}

impl Value {
    /// Returns its bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Integer(_) => size_of::<i64>(),
            Self::Text(text) => text.as_ref().map_or(0, String::len),
            Self::Bytes(bytes) => bytes.as_ref().map_or(0, Vec::len),
        }
    }
}

/// Returns the parameters of a statement. The arguments are borrowed.
macro_rules! params {
    ($($value:expr),* $(,)?) => { vec![$($crate::store::ToValue::to_value(&$value)),*] };
}
pub(crate) use params;

/// A type that can be a parameter.
pub(crate) trait ToValue {
    const NULL: Value;

    fn to_value(&self) -> Value;
}

macro_rules! to_value {
    ($($Type:ty => $Variant:ident, |$value:ident| $conversion:expr;)*) => {$(
        impl ToValue for $Type {
            const NULL: Value = Value::$Variant(None);

            fn to_value(&self) -> Value {
                let $value = self;
                Value::$Variant(Some($conversion))
            }
        }
    )*};
}

to_value! {
    i64 => Integer, |value| *value;
    i32 => Integer, |value| i64::from(*value);
    u32 => Integer, |value| i64::from(*value);
    bool => Integer, |value| i64::from(*value);
    u64 => Integer, |value| i64::try_from(*value).unwrap_or(i64::MAX);
    usize => Integer, |value| i64::try_from(*value).unwrap_or(i64::MAX);
    // PostgreSQL's text cannot contain NUL. Text columns hold validated names and JSON, so a name
    // with NUL must only match nothing. A string that a client chooses freely is stored as bytes.
    str => Text, |value| value.replace('\0', "\u{fffd}");
    String => Text, |value| value.replace('\0', "\u{fffd}");
    [u8] => Bytes, |value| value.to_vec();
    Vec<u8> => Bytes, |value| value.clone();
}

impl<T: ToValue + ?Sized> ToValue for &T {
    const NULL: Value = T::NULL;

    fn to_value(&self) -> Value {
        T::to_value(self)
    }
}

impl<T: ToValue> ToValue for Option<T> {
    const NULL: Value = T::NULL;

    fn to_value(&self) -> Value {
        self.as_ref().map_or(T::NULL, T::to_value)
    }
}

/// A type that a column can be read as.
pub(crate) trait FromValue: Sized {
    /// Returns `None` if the value has another type or is out of range.
    fn from_value(value: Value) -> Option<Self>;
}

macro_rules! from_integer {
    ($($Type:ty),*) => {$(
        impl FromValue for $Type {
            fn from_value(value: Value) -> Option<Self> {
                // Harmless: the caller reports a number that is out of range.
                i64::from_value(value)?.try_into().ok()
            }
        }
    )*};
}

from_integer!(i32, u32, u64, usize);

impl FromValue for i64 {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Integer(number) => number,
            _ => None,
        }
    }
}

impl FromValue for bool {
    fn from_value(value: Value) -> Option<Self> {
        i64::from_value(value).map(|number| number != 0)
    }
}

/// A column of bytes can be read as a string, if it is UTF-8.
impl FromValue for String {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Text(text) => text,
            // Harmless: the caller reports bytes that are not text.
            Value::Bytes(bytes) => Self::from_utf8(bytes?).ok(),
            Value::Integer(_) => None,
        }
    }
}

impl FromValue for Vec<u8> {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Bytes(bytes) => bytes,
            _ => None,
        }
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Integer(None) | Value::Text(None) | Value::Bytes(None) => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}

/// A type that a row can be read as: a tuple with a type for each column, or `Vec<Value>`.
pub(crate) trait FromRow: Sized {
    fn from_row(row: Vec<Value>) -> Result<Self, StoreError>;
}

impl FromRow for Vec<Value> {
    fn from_row(row: Vec<Value>) -> Result<Self, StoreError> {
        Ok(row)
    }
}

fn column<T: FromValue>(value: Option<Value>) -> Result<T, StoreError> {
    value.and_then(T::from_value).ok_or_else(|| {
        let expected = std::any::type_name::<T>();
        StoreError::Internal(format!("a column is not of the type {expected}"))
    })
}

macro_rules! from_row {
    ($($($Type:ident)+;)*) => {$(
        impl<$($Type: FromValue),+> FromRow for ($($Type,)+) {
            fn from_row(row: Vec<Value>) -> Result<Self, StoreError> {
                let mut values = row.into_iter();
                Ok(($(column::<$Type>(values.next())?,)+))
            }
        }
    )*};
}

from_row! { A; A B; A B C; A B C D; A B C D E; A B C D E F; A B C D E F G; }

/// Parses JSON that the storage has written. A client's JSON needs `hearth_bounded::json`.
pub(crate) fn from_stored<T: serde::de::DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    serde_json::from_str(text)
}
