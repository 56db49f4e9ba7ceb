//! One float for each step. That of an instant query needs no allocation.

use std::ops::{Deref, DerefMut};

/// The float array of a row.
#[derive(Clone, Debug, PartialEq)]
pub enum Floats {
    /// For one step.
    Inline([f64; 1]),
    /// For any other number of steps.
    Heap(Vec<f64>),
}

impl Floats {
    /// The same value at each step.
    #[inline]
    pub(crate) fn filled(value: f64, steps: usize) -> Self {
        if steps == 1 { Self::Inline([value]) } else { Self::Heap(vec![value; steps]) }
    }

    pub(crate) fn into_vec(self) -> Vec<f64> {
        match self {
            Self::Inline(one) => one.to_vec(),
            Self::Heap(all) => all,
        }
    }
}

impl From<Vec<f64>> for Floats {
    fn from(values: Vec<f64>) -> Self {
        if let [one] = values[..] { Self::Inline([one]) } else { Self::Heap(values) }
    }
}

impl Deref for Floats {
    type Target = [f64];

    #[inline]
    fn deref(&self) -> &[f64] {
        match self {
            Self::Inline(one) => one,
            Self::Heap(all) => all,
        }
    }
}

impl DerefMut for Floats {
    #[inline]
    fn deref_mut(&mut self) -> &mut [f64] {
        match self {
            Self::Inline(one) => one,
            Self::Heap(all) => all,
        }
    }
}
