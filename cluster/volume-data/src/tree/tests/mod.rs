//! Tests of mirrors. `fixture`: passes and comparisons; `cases`: single properties; `seeded`: random changes and failures.

mod cases;
mod fixture;
mod seeded;
