//! An empty crate whose manifest enables features of shared dependencies.
//!
//! Optional libraries, such as the database clients, enable these features. `make run` omits those
//! libraries and selects this package instead, so that `make test` does not compile the SQL engine
//! a second time. Nothing depends on it. `tests/deploy/crates.py` names any feature that is missing.
