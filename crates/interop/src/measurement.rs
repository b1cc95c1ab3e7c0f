//! Lets a test choose its load: a light one for CI, or the full one of a measurement.

/// Whether `QUORATE_MEASURE` is set. Tests then use their full load, and require limits of time that only an idle machine
/// can keep.
pub fn is_measurement() -> bool {
    std::env::var_os("QUORATE_MEASURE").is_some()
}

/// A number from the environment, by which long runs choose their seeds and their size.
///
/// # Panics
/// If the variable is no number.
pub fn setting(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("the variable is a number"))
}

/// The size of a test's load.
pub fn size<T>(in_ci: T, in_measurement: T) -> T {
    if is_measurement() { in_measurement } else { in_ci }
}

/// # Panics
/// If there is no figure.
pub fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
