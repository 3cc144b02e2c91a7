//! Tests of mirrors. `fixture`: passes and comparisons; `cases`: single properties; `seeded`: random changes and failures.

mod cases;
pub(crate) mod fixture;
mod seeded;
