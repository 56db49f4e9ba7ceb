//! Label sets in one allocation.
//!
//! Owns the identity of a series: sorted name/value pairs, packed into one shared string. Each text follows its
//! length, which is stored in 6-bit groups. These bytes are below 0x80, so the whole string stays valid UTF-8 and
//! can be sliced without `unsafe`. Cloning only increments a reference count. The head interns labels: see `table`.
//!
//! Invariants: names ascend strictly by bytes; there are no empty values. Label sets are ordered label by label,
//! name before value, like `labels.Compare` orders series in Prometheus.

mod builder;
mod parts;
mod serde_map;
pub mod table;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

pub use builder::LabelsBuilder;
use parts::{push_len, push_part, take_part};

/// The label that holds the metric name.
pub const METRIC_NAME: &str = "__name__";

/// An immutable, sorted set of labels.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Labels(Arc<str>);

impl Labels {
    /// The empty label set.
    #[inline]
    pub fn empty() -> Self {
        Self::default()
    }

    /// Creates a set from pairs in any order. The last value of a repeated name wins; empty values are left out.
    pub fn from_pairs<N: AsRef<str>, V: AsRef<str>>(pairs: impl IntoIterator<Item = (N, V)>) -> Self {
        let mut packed = String::with_capacity(USUAL_BYTES);
        for (n, v) in pairs {
            push_part(&mut packed, n.as_ref());
            push_part(&mut packed, v.as_ref());
        }
        Self::from_packed_pairs(&packed)
    }

    /// As `from_pairs`. Other programs send their labels sorted.
    fn from_packed_pairs(packed: &str) -> Self {
        Self::from_packed(packed.as_bytes()).unwrap_or_else(|| {
            Iter { rest: packed }.fold(&mut LabelsBuilder::new(), |builder, (n, v)| builder.set(n, v)).build()
        })
    }

    /// Creates a set from pairs that must be sorted, unique and without empty values.
    pub fn from_sorted<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self::from_sorted_with(&mut String::with_capacity(USUAL_BYTES), pairs)
    }

    /// Like `from_sorted`, with one allocation: the set is put together in `scratch`.
    pub fn from_sorted_with<'a>(
        scratch: &mut String,
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        scratch.clear();
        let mut last: Option<&str> = None;
        for (n, v) in pairs {
            debug_assert!(
                last.is_none_or(|l| l < n) && !v.is_empty(),
                "BUG: labels not sorted, or empty value"
            );
            last = Some(n);
            push_part(scratch, n);
            push_part(scratch, v);
        }
        Self(scratch.as_str().into())
    }

    /// Like `from_sorted`, from bytes; `None` when a text is not UTF-8. All texts are copied to `scratch` and
    /// checked in one pass.
    pub fn from_sorted_bytes<'a>(
        scratch: &mut Vec<u8>,
        pairs: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Option<Self> {
        scratch.clear();
        for (n, v) in pairs {
            for part in [n, v] {
                push_len(part.len(), |b| scratch.push(b));
                scratch.extend_from_slice(part);
            }
        }
        // Every length is ASCII, so no character can extend beyond the end of its text.
        std::str::from_utf8(scratch).ok().map(|text| Self(Arc::from(text)))
    }

    /// All names and values, each after its length. Nodes send this to each other, so the form must not change.
    #[inline]
    pub fn packed(&self) -> &str {
        &self.0
    }

    /// The reverse of `packed`. `None` unless a label set has exactly these bytes.
    pub fn from_packed(bytes: &[u8]) -> Option<Self> {
        let (mut rest, mut last) = (bytes, None);
        while !rest.is_empty() {
            let (name, value) = (take_part(&mut rest)?, take_part(&mut rest)?);
            if value.is_empty() || last.replace(name) >= Some(name) {
                return None;
            }
        }
        std::str::from_utf8(bytes).ok().map(|text| Self(text.into()))
    }

    /// Pairs in ascending name order.
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter { rest: &self.0 }
    }

    /// The value of `name`, `None` when absent.
    pub fn get(&self, name: &str) -> Option<&str> {
        for (n, v) in self.iter() {
            match n.cmp(name) {
                Ordering::Less => {}
                Ordering::Equal => return Some(v),
                Ordering::Greater => return None,
            }
        }
        None
    }

    /// The value of `name`, empty when absent, as for matchers.
    pub fn value(&self, name: &str) -> &str {
        self.get(name).unwrap_or("")
    }

    /// The metric name, empty when absent.
    pub fn metric_name(&self) -> &str {
        self.value(METRIC_NAME)
    }

    /// Number of labels.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there is no label.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// xxHash64 over `name 0xff value 0xff …` (the byte string Prometheus hashes).
    pub fn hash64(&self) -> u64 {
        hash_labels(self.iter())
    }

    /// Keeps only the labels whose names `is_kept` accepts.
    pub fn filtered(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        let mut runs = self.packed_runs(is_kept);
        match (runs.next().unwrap_or_default(), runs.next()) {
            (all, None) if all.len() == self.0.len() => self.clone(),
            (only, None) => Self(only.into()),
            (first, Some(second)) => {
                let mut text = String::with_capacity(self.0.len());
                text.extend([first, second].into_iter().chain(runs));
                Self(text.into())
            }
        }
    }

    /// The pieces of `packed` with the labels whose names `is_kept` accepts. Together they are the packed form of these.
    #[inline]
    pub fn packed_runs(&self, is_kept: impl Fn(&str) -> bool) -> impl Iterator<Item = &str> {
        let mut pairs = self.iter();
        std::iter::from_fn(move || {
            let (mut run, mut len) = (pairs.rest, 0);
            while let Some((name, _)) = pairs.next() {
                if is_kept(name) {
                    len = run.len() - pairs.rest.len();
                } else if len == 0 {
                    run = pairs.rest;
                } else {
                    break;
                }
            }
            (len > 0).then(|| &run[..len])
        })
    }

    /// Keeps only the labels in `names`.
    pub fn keep(&self, names: &[impl AsRef<str>]) -> Self {
        self.filtered(|name| names.iter().any(|kept| kept.as_ref() == name))
    }

    /// Removes the labels in `names`.
    pub fn without(&self, names: &[impl AsRef<str>]) -> Self {
        self.filtered(|name| !names.iter().any(|removed| removed.as_ref() == name))
    }

    /// Removes the metric name.
    pub fn drop_metric_name(&self) -> Self {
        self.without(&[METRIC_NAME])
    }

    /// Sets one label; an empty value removes it.
    pub fn with(&self, name: &str, value: &str) -> Self {
        self.with_each(name)(value)
    }

    /// `with` for many values of one label, whose place is found once.
    pub fn with_each(&self, name: &str) -> impl FnMut(&str) -> Self {
        let (mut pairs, mut from, mut after) = (self.iter(), 0, self.packed());
        while let Some(order) = pairs.next().map(|label| label.0.cmp(name)).filter(|order| order.is_le()) {
            after = pairs.rest;
            from = if order.is_lt() { self.0.len() - after.len() } else { from };
        }
        let mut text = String::new();
        move |value| {
            text.clear();
            text.reserve(self.0.len() + name.len() + value.len() + 8);
            text.push_str(&self.0[..from]);
            if !value.is_empty() {
                push_part(&mut text, name);
                push_part(&mut text, value);
            }
            text.push_str(after);
            Self(text.as_str().into())
        }
    }

    /// Bytes on the heap, shared by all clones.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.0.len() + 2 * size_of::<usize>()
    }
}

/// `Labels::hash64` of pairs in label order.
#[inline]
pub fn hash_labels<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> u64 {
    // `bytes` is filled with the separator. `None` when it is too short.
    let hash_in = |bytes: &mut [u8]| {
        let mut len = 0;
        for (name, value) in pairs.clone() {
            for text in [name, value] {
                bytes.get_mut(len..len + text.len())?.copy_from_slice(text.as_bytes());
                len += text.len() + 1;
            }
        }
        Some(xxh64(bytes.get(..len)?, 0))
    };
    hash_in(&mut [0xff; 2 * USUAL_BYTES]).unwrap_or_else(|| {
        let len = pairs.clone().map(|(name, value)| name.len() + value.len() + 2).sum();
        hash_in(&mut vec![0xff; len]).expect("BUG: labels are longer than their length")
    })
}

/// Length of the common prefix of two byte strings.
#[inline]
pub fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let n = a.len().min(b.len());
    let mut i = 0;
    while i + 8 <= n && a[i..i + 8] == b[i..i + 8] {
        i += 8;
    }
    while i < n && a[i] == b[i] {
        i += 1;
    }
    i
}

/// Size that most label sets do not exceed.
const USUAL_BYTES: usize = 256;

/// Iterator over the name/value pairs of a `Labels`.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    rest: &'a str,
}

impl<'a> Iter<'a> {
    #[inline(always)]
    fn part(&mut self) -> Option<&'a str> {
        let mut after = self.rest.as_bytes();
        let len = take_part(&mut after)?.len();
        let (taken, rest) = self.rest.split_at(self.rest.len() - after.len());
        self.rest = rest;
        Some(&taken[taken.len() - len..])
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a str, &'a str);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let name = self.part()?;
        let value = self.part()?;
        Some((name, value))
    }
}

impl<'a> IntoIterator for &'a Labels {
    type Item = (&'a str, &'a str);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl PartialOrd for Labels {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Labels {
    fn cmp(&self, other: &Self) -> Ordering {
        let (a, b) = (self.0.as_bytes(), other.0.as_bytes());
        let same = common_prefix(a, b);
        if same == a.len() || same == b.len() {
            return a.len().cmp(&b.len());
        }
        // Everything before the first difference is equal, so only the label with the difference is compared.
        let mut rest = a;
        loop {
            let (at, part) = (a.len() - rest.len(), take_part(&mut rest));
            if a.len() - rest.len() > same {
                return part.cmp(&take_part(&mut &b[at..]));
            }
        }
    }
}

/// `{a="1", b="2"}`, with the metric name as an ordinary label.
impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Formats the labels like Prometheus: `name{a="1", b="2"}`, or `{…}` without a metric name.
impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.metric_name();
        let plain_name = is_legacy_metric_name(name);
        if plain_name {
            f.write_str(name)?;
        }
        let rest = self.iter().filter(|(n, _)| !(plain_name && *n == METRIC_NAME));
        let mut first = true;
        for (n, v) in rest {
            f.write_str(if first { "{" } else { ", " })?;
            first = false;
            if is_legacy_label_name(n) {
                f.write_str(n)?;
            } else {
                f.write_str(&crate::format::go_quote(n))?;
            }
            write!(f, "={}", crate::format::go_quote(v))?;
        }
        match (first, plain_name) {
            (true, true) => Ok(()),
            (true, false) => f.write_str("{}"),
            (false, _) => f.write_str("}"),
        }
    }
}

/// `[a-zA-Z_][a-zA-Z0-9_]*`
pub fn is_legacy_label_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && bytes.all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

/// `[a-zA-Z_:][a-zA-Z0-9_:]*`
pub fn is_legacy_metric_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_' || b == b':')
        && bytes.all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b':')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn builds_sorted_and_prints_like_prometheus() {
        let l = Labels::from_pairs([("job", "a\"b"), ("__name__", "up"), ("x.y", "1"), ("gone", "")]);
        assert_eq!(l.to_string(), "up{job=\"a\\\"b\", \"x.y\"=\"1\"}");
        assert_eq!(l.get("gone"), None);
        assert_eq!(Labels::empty().to_string(), "{}");
        assert_eq!(Labels::from_pairs([("__name__", "a.b")]).to_string(), "{__name__=\"a.b\"}");
        assert_eq!(Labels::from_pairs([("__name__", "up")]).to_string(), "up");
    }

    #[test]
    fn labels_are_set_and_removed_as_by_a_builder() {
        let labels = Labels::from_pairs([("b", "1"), ("d", "x".repeat(70).as_str())]);
        for (name, value) in ["a", "b", "c", "d", "e"].into_iter().flat_map(|name| [(name, ""), (name, "2")])
        {
            let built = |value| LabelsBuilder::from_labels(&labels).set(name, value).build();
            assert_eq!((labels.with(name, value), labels.without(&[name])), (built(value), built("")));
        }
    }

    #[test]
    fn order_is_label_by_label() {
        let a = Labels::from_pairs([("a", "1")]);
        let ab = Labels::from_pairs([("a", "1"), ("b", "1")]);
        let b = Labels::from_pairs([("b", "0")]);
        assert!(a < ab && ab < b);
    }

    #[test]
    fn hash_is_prometheus_byte_string() {
        let l = Labels::from_pairs([("a", "1"), ("b", "2")]);
        assert_eq!(l.hash64(), xxh64(b"a\xff1\xffb\xff2\xff", 0));
        for value in (500..520).map(|len| "x".repeat(len)) {
            let bytes = [&b"a\xff"[..], value.as_bytes(), &b"\xff"[..]].concat();
            assert_eq!(Labels::from_pairs([("a", &value)]).hash64(), xxh64(&bytes, 0));
        }
    }

    proptest! {
        #[test]
        fn order_is_that_of_the_pairs(
            a in proptest::collection::btree_map("[ab]{1,2}", "[xy]{1,70}", 0..4),
            b in proptest::collection::btree_map("[ab]{1,2}", "[xy]{1,70}", 0..4),
        ) {
            let (x, y) = (Labels::from_pairs(a.iter()), Labels::from_pairs(b.iter()));
            prop_assert_eq!(x.cmp(&y), a.iter().cmp(b.iter()));
        }

        #[test]
        fn round_trips(pairs in proptest::collection::btree_map("[a-zé_.]{1,90}", "\\PC{1,200}", 0..9)) {
            let l = Labels::from_pairs(pairs.iter());
            let back: Vec<_> = l.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
            let bytes = pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes()));
            prop_assert_eq!(Labels::from_sorted_bytes(&mut vec![1, 2], bytes), Some(l));
            prop_assert_eq!(back, pairs.into_iter().collect::<Vec<_>>());
        }

        #[test]
        fn a_filter_keeps_the_accepted_pairs(
            mut pairs in proptest::collection::btree_map("[a-h]", "[xé]{1,70}", 0..8),
            kept in "[a-h]{0,12}",
        ) {
            let filtered = Labels::from_pairs(&pairs).filtered(|name| kept.contains(name));
            pairs.retain(|name, _| kept.contains(name.as_str()));
            prop_assert_eq!(filtered, Labels::from_pairs(pairs));
        }

        #[test]
        fn packed_bytes_are_refused_unless_a_label_set_has_them(
            pairs in proptest::collection::btree_map("[ab]{1,2}", "[aé]{1,2}|a{63,65}|a{4096}", 1..4),
            at in 0..12usize,
            new in proptest::collection::vec(proptest::sample::select(&b"\0\x01\x02@Aab\xc3"[..]), 0..3),
        ) {
            let labels = Labels::from_pairs(pairs);
            let mut bytes = labels.packed().as_bytes().to_vec();
            prop_assert_eq!(Labels::from_packed(&bytes), Some(labels));
            let at = at % bytes.len();
            bytes.splice(at..=at, new);
            if let Some(read) = Labels::from_packed(&bytes) {
                prop_assert_eq!(Labels::from_pairs(&read), read);
            }
        }

        #[test]
        fn bytes_that_are_no_text_are_refused(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..70), 2),
        ) {
            let text = parts.iter().all(|p| std::str::from_utf8(p).is_ok());
            let made = Labels::from_sorted_bytes(&mut Vec::new(), [(&parts[0][..], &parts[1][..])]);
            prop_assert_eq!(made.is_some(), text);
        }
    }
}
