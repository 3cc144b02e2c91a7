//! Builds the program of the previous release unless it is in the cache, and prints its path.

fn main() {
    println!("{}", test_support::releases::previous().display());
}
