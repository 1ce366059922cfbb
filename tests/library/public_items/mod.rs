//! Names every released public item of the library, so that removing or changing one is a compile error.
//!
//! Nothing here runs. Use only released paths: the `testing` feature also exposes internal modules, which are not
//! released. A type that has no released path is written as `_`. Keep the old name here when an item is renamed.
//!
//! A new field or variant breaks a caller's struct literal or exhaustive `match`, so list a type in `exact_fields!` or
//! `exact_variants!`. Use `fields!` and `variants!` only for types that may grow: configuration and command-line types,
//! `#[non_exhaustive]` types, and structs with a private field. A type without a released path may grow too, because a
//! caller cannot name it in a literal or a pattern.
//!
//! List a generic function in `bounds` too.

#![allow(dead_code, deprecated, unused_imports, clippy::type_complexity)]

use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Requires public fields of the given types.
macro_rules! fields {
    ($($name:ty { $($field:ident: $type:ty),* $(,)? })*) => {
        $(const _: fn($name) = |value| { $(let _: &$type = &value.$field;)* };)*
    };
}

/// Requires enum variants, with the given fields.
macro_rules! variants {
    ($($name:ident { $($variant:ident $({ $($field:tt),* })?),* $(,)? })*) => {
        $(const _: fn($name) = |value| {
            $(let _ = matches!(&value, $name::$variant { $($($field: _,)*)? .. });)*
        };)*
    };
}

/// Requires that a caller can construct each struct from exactly these fields.
///
/// The compiler reports a new field as "pattern requires `..` due to inaccessible fields". Do not add `..`.
macro_rules! exact_fields {
    ($($name:ty { $($field:tt: $type:ty),* $(,)? })*) => {
        $(const _: fn($name) = |value| {
            type Struct = $name;
            let Struct { $($field: _),* } = &value;
            $(let _: $type = value.$field;)*
        };)*
    };
}

/// Requires each enum to have exactly these variants, with exactly these fields.
macro_rules! exact_variants {
    ($($name:ident { $($variant:ident $({ $($field:tt: $type:ty),* })?),* $(,)? })*) => {
        $(const _: fn(&$name) = |value| {
            match value {
                $($name::$variant { $($($field: _),*)? } => (),)*
            }
            $($($(if let $name::$variant { $field: field, .. } = value {
                let _: &$type = field;
            })*)?)*
        };)*
    };
}

/// Requires each type to implement the traits.
macro_rules! traits {
    ($([$($bound:tt)*] for $($name:ty),*;)*) => {
        $(const _: fn() = || {
            fn require<T: Send + Sync + $($bound)*>() {}
            $(require::<$name>();)*
        };)*
    };
}

/// Returns a value of whichever type the callee expects.
fn any<T>() -> T {
    unreachable!("this file is only compiled")
}

mod binary;
mod bounds;
mod cli;
mod config;
mod daemon;
mod maintenance;
mod orchestrator;
mod plan_options;
