//! The float points of one series of a matrix.
//!
//! The points of a range query are at regular steps, so eight bytes per step are enough. No times are stored, and a
//! step without a point holds a NaN that no stored sample can have. Only raw samples have their own times.

/// Bits of the value at a step without a point.
pub(crate) const ABSENT_BITS: u64 = 0x7ff4_0000_0000_ab5e;

/// Points `(ms, value)` in ascending order of time.
#[derive(Clone, Debug, Default)]
pub struct FloatPoints {
    values: Vec<f64>,
    times: PointTimes,
}

#[derive(Clone, Debug)]
enum PointTimes {
    /// First time and step, milliseconds.
    Steps(i64, i64),
    /// The time of each value.
    Own(Vec<i64>),
}

impl PointTimes {
    #[inline]
    fn get(&self, at: usize) -> i64 {
        match self {
            Self::Steps(first, step) => first.saturating_add(step.saturating_mul(at as i64)),
            Self::Own(times) => times[at],
        }
    }
}

impl Default for PointTimes {
    fn default() -> Self {
        Self::Steps(0, 1)
    }
}

impl FloatPoints {
    /// The value of a step without a point.
    pub const ABSENT: f64 = f64::from_bits(ABSENT_BITS);

    /// Creates points from one value per step. A step without a point has the value `ABSENT`.
    pub fn at_steps(first_ms: i64, step_ms: i64, values: Vec<f64>) -> Self {
        Self { values, times: PointTimes::Steps(first_ms, step_ms) }
    }

    /// Appends a point. Only for points with their own times.
    pub(crate) fn push(&mut self, t_ms: i64, v: f64) {
        match &mut self.times {
            PointTimes::Own(times) => times.push(t_ms),
            PointTimes::Steps(..) => self.times = PointTimes::Own(vec![t_ms]),
        }
        self.values.push(v);
    }

    /// Removes the points at these times.
    pub fn remove(&mut self, times: std::ops::RangeInclusive<i64>) {
        for (at, value) in self.values.iter_mut().enumerate() {
            if times.contains(&self.times.get(at)) {
                *value = Self::ABSENT;
            }
        }
    }

    /// Iterates over the points.
    pub fn iter(&self) -> impl Iterator<Item = (i64, f64)> + '_ {
        let points = self.values.iter().enumerate().filter(|(_, v)| Self::is_point(**v));
        points.map(|(i, v)| (self.times.get(i), *v))
    }

    /// First time, step in milliseconds, and one value per step, if the points are at regular steps.
    pub fn steps(&self) -> Option<(i64, i64, &[f64])> {
        match &self.times {
            PointTimes::Steps(first, step) => Some((*first, *step, &self.values)),
            PointTimes::Own(_) => None,
        }
    }

    /// Whether a value of `steps` is a point.
    #[inline]
    pub fn is_point(v: f64) -> bool {
        v.to_bits() != ABSENT_BITS
    }

    /// Number of stored values, with those of steps without a point.
    pub(crate) fn capacity_used(&self) -> usize {
        match &self.times {
            PointTimes::Steps(..) => self.values.len(),
            PointTimes::Own(times) => 2 * times.len(),
        }
    }

    /// Whether there are no points.
    pub fn is_empty(&self) -> bool {
        !self.values.iter().any(|v| Self::is_point(*v))
    }
}

impl FromIterator<(i64, f64)> for FloatPoints {
    fn from_iter<I: IntoIterator<Item = (i64, f64)>>(points: I) -> Self {
        let mut floats = Self::default();
        points.into_iter().for_each(|(t, v)| floats.push(t, v));
        floats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_and_own_times_give_the_same_points() {
        let steps = FloatPoints::at_steps(10, 5, vec![1.0, f64::from_bits(ABSENT_BITS), 3.0]);
        let own: FloatPoints = [(10, 1.0), (20, 3.0)].into_iter().collect();
        assert!(steps.iter().eq(own.iter()) && steps.iter().eq([(10, 1.0), (20, 3.0)]));
        assert!(FloatPoints::default().is_empty() && !own.is_empty());
        assert!(FloatPoints::at_steps(0, 1, vec![f64::from_bits(ABSENT_BITS)]).is_empty());
        assert_eq!((steps.steps().map(|s| s.2.len()), own.steps()), (Some(3), None));
    }
}
