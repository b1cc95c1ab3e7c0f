//! Declares a directive once: its field, its default, its row in the table and its text in the reference.
//!
//! ```text
//! directives! {
//!     pub struct Network in Config.network;
//!
//!     /// Close a client that is idle for this time. 0 is never.
//!     ///
//!     /// `None` is never.
//!     pub timeout: Option<Duration> = None,
//!         seconds("timeout", 0, INT);
//!
//!     kept("mptcp", Form::Switch, "no", "connections are plain TCP").is(Flags::IMMUTABLE).later();
//! }
//! ```
//!
//! A declaration has three parts:
//!
//! 1. The doc comment. Its first paragraph is the text of the reference. Further paragraphs are only for programmers.
//! 2. The field, with its type and its default.
//! 3. The row: one of the forms below, then modifiers of [`Spec`](crate::Spec) such as `.is()` or `.applies()`.
//!
//! | form | type of the field |
//! | --- | --- |
//! | `switch(name)` | `bool` |
//! | `number(name, bounds)` | an integer that holds the whole range |
//! | `port(name)` | `u16` |
//! | `seconds(name, low, high)`, `milliseconds(name, low, high)` | a [`DurationField`] |
//! | `choice(name)` | a [`Choice`] |
//! | `text(name)`, `checked_text(name, check)` | a [`TextField`](crate::text::TextField) |
//! | a constructor of `spec.rs` with all its arguments, such as `special(name, get, set, lines)` | any |
//!
//! A row without a field of its own, such as `kept(..)`, stands between the declarations. rustfmt does not format the
//! body of `directives!`, so keep to this layout by hand.

use std::time::Duration;

use crate::choice::Choice;
use crate::config::Config;
use crate::spec::Words;

/// Defines the struct of an area, its `Default` and its `TABLE`. The top of this file explains the syntax.
macro_rules! directives {
    (
        $(#[$attribute:meta])*
        pub struct $area:ident in Config.$place:ident;
        $(
            $(#[doc = $doc:literal])+
            pub $field:ident: $type:ty = $default:expr,
                $form:ident($name:literal $(, $argument:expr)* $(,)?) $(.$modifier:ident $values:tt)*;
            // The rows without a field that follow this declaration.
            $($other:ident $other_arguments:tt $(.$other_modifier:ident $other_values:tt)*;)*
        )+
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq)]
        pub struct $area {
            $(
                #[doc = concat!(" `", $name, "`:")]
                $(#[doc = $doc])+
                pub $field: $type,
            )+
        }

        impl Default for $area {
            fn default() -> $area {
                $area { $($field: $default,)+ }
            }
        }

        pub(super) static TABLE: &[$crate::spec::Spec] = &[$(
            $crate::declaration::row!($place.$field, $form($name $(, $argument)*))
                .means(concat!($($doc, "\n"),+))
                $(.$modifier $values)*,
            $($other $other_arguments $(.$other_modifier $other_values)*,)*
        )+];
    };
}

/// The row for the field of [`Config`] at a path, with the accessors that its form needs.
///
/// A table calls it directly if its fields are defined elsewhere: `row!(encodings.limits.x, number("x", COUNT))`.
macro_rules! row {
    ($($path:tt).+, switch($name:expr)) => {
        $crate::spec::switch($name, |c| c.$($path).+, |c, on| c.$($path).+ = on)
    };
    ($($path:tt).+, number($name:expr, $bounds:expr)) => {
        $crate::spec::number($name, $bounds, |c| c.$($path).+ as i128, |c, n| c.$($path).+ = n as _)
    };
    ($($path:tt).+, port($name:expr)) => {
        $crate::declaration::row!($($path).+, number($name, $crate::quantity::decimal(0, 65535)))
            .takes($crate::spec::NO_UNIT)
    };
    ($($path:tt).+, seconds($name:expr, $low:expr, $high:expr)) => {
        $crate::declaration::row!($($path).+, duration($name, $low, $high, as_secs, from_secs)).takes("seconds")
    };
    ($($path:tt).+, milliseconds($name:expr, $low:expr, $high:expr)) => {
        $crate::declaration::row!($($path).+, duration($name, $low, $high, as_millis, from_millis))
            .takes("milliseconds")
    };
    // The common part of both units. CONFIG GET cuts off a fraction, but no directive can set one.
    ($($path:tt).+, duration($name:expr, $low:expr, $high:expr, $as_unit:ident, $from_unit:ident)) => {{
        use $crate::declaration::DurationField;
        $crate::spec::number(
            $name,
            $crate::quantity::decimal($low, $high),
            |c| c.$($path).+.duration().$as_unit() as i128,
            |c, n| c.$($path).+ = DurationField::from_duration(std::time::Duration::$from_unit(n as u64)),
        )
    }};
    ($($path:tt).+, choice($name:expr)) => {
        $crate::spec::choice(
            $name,
            $crate::declaration::words_of(|c| c.$($path).+),
            |c| $crate::choice::Choice::as_word(c.$($path).+),
            |c, word| c.$($path).+ = $crate::choice::Choice::named(word),
        )
    };
    ($($path:tt).+, text($name:expr)) => {
        $crate::declaration::row!($($path).+, checked_text($name, |_| Ok(())))
    };
    ($($path:tt).+, checked_text($name:expr, $check:expr)) => {
        $crate::spec::checked_text(
            $name,
            $check,
            |c| $crate::text::TextField::shown(&c.$($path).+),
            |c, text| c.$($path).+ = $crate::text::TextField::from_bytes(text),
        )
    };
    // The row brings its own accessors.
    ($($path:tt).+, $constructor:ident $arguments:tt) => {
        $crate::spec::$constructor $arguments
    };
}

pub(crate) use {directives, row};

/// The type of a field that holds a time. An `Option` is `None` for 0, which means "never" or "off".
pub(crate) trait DurationField {
    fn duration(self) -> Duration;

    fn from_duration(duration: Duration) -> Self;
}

impl DurationField for Duration {
    fn duration(self) -> Duration {
        self
    }

    fn from_duration(duration: Duration) -> Duration {
        duration
    }
}

impl DurationField for Option<Duration> {
    fn duration(self) -> Duration {
        self.unwrap_or_default()
    }

    fn from_duration(duration: Duration) -> Option<Duration> {
        (!duration.is_zero()).then_some(duration)
    }
}

/// The words of a field's type. The getter only tells the compiler that type.
pub(crate) const fn words_of<T: Choice>(_getter: fn(&Config) -> T) -> Words {
    T::words
}
