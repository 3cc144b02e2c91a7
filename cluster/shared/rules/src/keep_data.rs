//! Decides whether a node keeps the data of a deleted local volume. The arguments are values of `trireme.io/keep-data`.
//!
//! A volume outlives its claim and perhaps its class, so it inherits their annotation. Inherited values name their origin and
//! follow it while the claim exists. Any other value on a volume is an administrator's, and stays.

pub use api::annotations::{ERASED_BY_CLAIM as BY_CLAIM, ERASED_BY_CLASS as BY_CLASS};

/// Returns whether the data is kept, as it is for a value that is not understood. The volume's annotation overrides that of its class.
pub fn is_kept(of_volume: Option<&str>, of_class: Option<&str>) -> bool {
    !erases(of_volume.or(of_class))
}

/// Returns the annotation of a volume whose claim exists. The outer option of `of_class` is `None` if the class is gone.
pub fn inherited<'v>(
    of_volume: Option<&'v str>,
    of_claim: Option<&str>,
    of_class: Option<Option<&str>>,
) -> Option<&'v str> {
    if !matches!(of_volume, None | Some(BY_CLAIM | BY_CLASS)) {
        of_volume
    } else if of_class.map_or(of_volume == Some(BY_CLASS), erases) {
        Some(BY_CLASS)
    } else {
        erases(of_claim).then_some(BY_CLAIM)
    }
}

fn erases(value: Option<&str>) -> bool {
    value.is_some_and(api::annotations::erases_data)
}
