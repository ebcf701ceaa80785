//! The input of one iteration.
//!
//! A target builds its bytes from random choices, and then makes their checksums valid. So an input describes the
//! choices instead of the bytes, and the guided search can change it without knowing any format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Input {
    /// Yields the random numbers that the target draws.
    pub seed: u64,
    /// Without them, the target runs on intact seeds, apart from `edits`.
    pub has_random_edits: bool,
    /// The random numbers that are replaced, by their position.
    pub choices: BTreeMap<usize, u64>,
    pub edits: Vec<Edit>,
}

/// One more mutation at a site: the target's nth call of [`crate::mutate::FuzzRng::repeat`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub site: usize,
    pub seed: u64,
}

/// How many choices and sites a target has used for an input.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shape {
    pub choices: usize,
    pub sites: usize,
}

impl Input {
    pub(crate) fn random(seed: u64) -> Input {
        Input {
            seed,
            has_random_edits: true,
            ..Input::default()
        }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("an input serializes to JSON")
    }
}
