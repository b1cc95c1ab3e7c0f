//! Lets the tests of a crate plant a mistake in machines that have no settings which could carry it.

/// Gives an enum of mistakes the method `is_planted`, and its crate's tests the thread-local cell `PLANTED`.
///
/// It is a macro because `cfg(test)` must be that of the calling crate. Other builds contain no mistake.
#[macro_export]
macro_rules! plantable {
    ($name:ident) => {
        thread_local! {
            pub(crate) static PLANTED: std::cell::Cell<Option<$name>> = const { std::cell::Cell::new(None) };
        }

        impl $name {
            pub(crate) fn is_planted(self) -> bool {
                cfg!(test) && PLANTED.get() == Some(self)
            }
        }
    };
}
