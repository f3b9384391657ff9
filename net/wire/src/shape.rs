//! The wire layout of messages, as data. It comes from the same declarations as the codec but
//! shares no code with it. Tests use it to generate frames that the codec has not touched.

/// The form of one field.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// One byte, 0 or 1.
    Bool,
    /// A big-endian integer.
    Int {
        /// Its size.
        bytes: usize,
    },
    /// An integer of 2 bytes that is one of [`super::ErrorCode`].
    ErrorCode,
    /// 16 bytes.
    Uuid,
    /// A string.
    String,
    /// Bytes that mean nothing to the codec.
    Bytes,
    /// Record batches.
    Records,
    /// A value or null.
    Nullable {
        /// The value's shape.
        of: &'static Shape,
    },
    /// Any number of elements.
    Array {
        /// The elements' shape.
        of: &'static Shape,
    },
    /// Fields in order, then (in flexible versions) those with tags.
    Struct {
        /// Its name in this codec.
        name: &'static str,
        /// Its fields, in order.
        fields: &'static [ShapeField],
    },
}

/// A field of a struct.
#[derive(Clone, Copy, Debug)]
pub struct ShapeField {
    /// Its name in this codec.
    pub name: &'static str,
    /// Its form.
    pub shape: &'static Shape,
    /// Whether a version has it.
    pub exists: fn(i16) -> bool,
    /// Whether a version allows null, if its form does.
    pub nullable: fn(i16) -> bool,
    /// Its tag, if it is a tagged field.
    pub tag: Option<u32>,
}
