//! The `with_blank!` macro, which gives a configuration struct its starting value without a second
//! list of its fields.

/// Defines a struct and its constructor `blank`, which gives every field the `Default` of its type.
///
/// A blank value is only the starting point from which the rows of the key tables set the fields.
/// It is not a usable configuration, so it is private and is not the struct's own `Default`.
macro_rules! with_blank {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident { $($(#[$doc:meta])* pub $field:ident: $type:ty,)* }
    ) => {
        $(#[$attribute])*
        pub struct $name { $($(#[$doc])* pub $field: $type,)* }

        impl $name {
            fn blank() -> $name {
                $name { $($field: Default::default(),)* }
            }
        }
    };
}
pub(crate) use with_blank;
