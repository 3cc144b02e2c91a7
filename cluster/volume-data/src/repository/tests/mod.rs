//! Tests of repositories. `lab`: a volume with a storage that can fail; `trees`: round trips; `faults`: failures and forgeries.

mod faults;
mod lab;
mod trees;
