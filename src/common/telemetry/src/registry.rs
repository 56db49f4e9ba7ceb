//! The metrics registry: families by name, their series by label values, and collectors for values that are stored
//! elsewhere.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use crate::metrics::{Counter, Gauge, Histogram};
use crate::render::MetricWriter;

/// Maximum number of series in a family.
const SERIES_MAX: usize = 1000;
/// Label value of the series that counts everything above the limit.
const OVERFLOW_LABEL: &str = "other";

/// Writes one series, given the name and help of its family and its labels.
type WriteSeries<C> = fn(&mut MetricWriter, &str, &str, &[(&str, &str)], &C);

struct VecState<C> {
    name: String,
    help: String,
    labels: Vec<&'static str>,
    make: Box<dyn Fn() -> C + Send + Sync>,
    write: WriteSeries<C>,
    series: RwLock<BTreeMap<Vec<String>, C>>,
}

/// A metric family with labels. Clones share the series.
#[derive(Clone)]
pub struct MetricVec<C>(Arc<VecState<C>>);

/// Counters by label values.
pub type CounterVec = MetricVec<Counter>;
/// Histograms by label values.
pub type HistogramVec = MetricVec<Histogram>;

impl<C: Clone> MetricVec<C> {
    /// The series with these label values, in the order in which the labels were declared. Keep the handle, because
    /// this takes a lock.
    ///
    /// # Panics
    /// When the number of values is not the number of labels.
    pub fn with(&self, values: &[&str]) -> C {
        let f = &self.0;
        assert_eq!(values.len(), f.labels.len(), "BUG: {} takes {:?}", f.name, f.labels);
        let key: Vec<String> = values.iter().map(|v| (*v).to_owned()).collect();
        if let Some(found) = f.series.read().get(&key) {
            return found.clone();
        }
        let mut series = f.series.write();
        let full = series.len() >= SERIES_MAX && !series.contains_key(&key);
        let key = if full { vec![OVERFLOW_LABEL.to_owned(); key.len()] } else { key };
        series.entry(key).or_insert_with(|| (f.make)()).clone()
    }
}

/// A `MetricVec` of any kind.
trait Family: Any + Send {
    fn export(&self, writer: &mut MetricWriter);
}

impl<C: Send + Sync + 'static> Family for MetricVec<C> {
    fn export(&self, writer: &mut MetricWriter) {
        let f = &self.0;
        for (values, cell) in f.series.read().iter() {
            let labels = Vec::from_iter(f.labels.iter().copied().zip(values.iter().map(String::as_str)));
            (f.write)(writer, &f.name, &f.help, &labels, cell);
        }
    }
}

type Collector = Box<dyn Fn(&mut MetricWriter) + Send + Sync>;

/// All metrics of one node. Share it with an `Arc`.
#[derive(Default)]
pub struct Registry {
    families: Mutex<BTreeMap<String, Box<dyn Family>>>,
    collectors: Mutex<Vec<Collector>>,
}

impl Registry {
    /// An empty registry.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Creates a counter without labels, or returns the existing one of that name.
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        self.counter_vec(name, help, &[]).with(&[])
    }

    /// Like `counter`, for a gauge.
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        let write: WriteSeries<Gauge> =
            |w, name, help, labels, gauge| w.gauge(name, help, labels, gauge.get());
        self.register(name, help, &[], Gauge::default, write).with(&[])
    }

    /// Creates counters with labels, at most `SERIES_MAX` series.
    pub fn counter_vec(&self, name: &str, help: &str, labels: &[&'static str]) -> CounterVec {
        let write: WriteSeries<Counter> =
            |w, name, help, labels, counter| w.counter(name, help, labels, counter.get());
        self.register(name, help, labels, Counter::default, write)
    }

    /// Creates histograms with labels, at most `SERIES_MAX` series. The upper bounds must ascend, without infinity.
    pub fn histogram_vec(
        &self,
        name: &str,
        help: &str,
        labels: &[&'static str],
        bounds: &[f64],
    ) -> HistogramVec {
        let bounds: Arc<[f64]> = bounds.into();
        self.register(name, help, labels, move || Histogram::new(bounds.clone()), MetricWriter::histogram)
    }

    /// Adds a function that reports values stored elsewhere. It is called for every export, must be fast, and must
    /// not call the registry.
    pub fn collector(&self, collect: impl Fn(&mut MetricWriter) + Send + Sync + 'static) {
        self.collectors.lock().push(Box::new(collect));
    }

    /// Exports all metrics in text format 0.0.4, sorted by name and labels.
    pub fn render_text(&self) -> String {
        let mut writer = MetricWriter::default();
        self.families.lock().values().for_each(|family| family.export(&mut writer));
        self.collectors.lock().iter().for_each(|collect| collect(&mut writer));
        writer.finish()
    }

    /// Creates a family, or returns the existing one of that name.
    fn register<C: Clone + Send + Sync + 'static>(
        &self,
        name: &str,
        help: &str,
        labels: &[&'static str],
        make: impl Fn() -> C + Send + Sync + 'static,
        write: WriteSeries<C>,
    ) -> MetricVec<C> {
        let mut families = self.families.lock();
        let family: &dyn Any = &**families.entry(name.to_owned()).or_insert_with(|| {
            let (name, help, labels) = (name.to_owned(), help.to_owned(), labels.to_vec());
            let state =
                VecState { name, help, labels, make: Box::new(make), write, series: RwLock::default() };
            Box::new(MetricVec(Arc::new(state)))
        });
        let family = family.downcast_ref::<MetricVec<C>>().filter(|family| family.0.labels == labels);
        family.unwrap_or_else(|| panic!("BUG: metric {name} is registered with two shapes")).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_sorted_text() {
        let r = Registry::new();
        r.counter("b_total", "Second.").inc_by(3);
        r.counter("b_total", "Second.").inc();
        let v = r.counter_vec("a_total", "First \\ with\nescapes.", &["job"]);
        v.with(&["z"]).inc_by(5);
        v.with(&["q\"\\\n"]).inc();
        r.gauge("g", "Gauge.").set(-1e-7);
        r.histogram_vec("h_seconds", "Histogram.", &["x"], &[0.5, 1.0]).with(&["1"]).observe(0.7);
        r.counter_vec("silent", "No series yet.", &["x"]);
        let owned_elsewhere = Arc::new(Mutex::new(vec![("x", 1.0), ("y", 2.0)]));
        r.collector(move |e| {
            for (name, value) in owned_elsewhere.lock().iter() {
                e.gauge("c_items", "Items.", &[("queue", name)], *value);
            }
        });
        let want = "# HELP a_total First \\\\ with\\nescapes.\n# TYPE a_total counter\na_total{job=\"q\\\"\\\\\\n\"} 1\na_total{job=\"z\"} 5\n\
                    # HELP b_total Second.\n# TYPE b_total counter\nb_total 4\n\
                    # HELP c_items Items.\n# TYPE c_items gauge\nc_items{queue=\"x\"} 1\nc_items{queue=\"y\"} 2\n\
                    # HELP g Gauge.\n# TYPE g gauge\ng -1e-07\n\
                    # HELP h_seconds Histogram.\n# TYPE h_seconds histogram\nh_seconds_bucket{x=\"1\",le=\"0.5\"} 0\n\
                    h_seconds_bucket{x=\"1\",le=\"1\"} 1\nh_seconds_bucket{x=\"1\",le=\"+Inf\"} 1\nh_seconds_sum{x=\"1\"} 0.7\nh_seconds_count{x=\"1\"} 1\n";
        assert_eq!(r.render_text(), want);
    }

    #[test]
    fn cardinality_is_bounded() {
        let r = Registry::new();
        let v = r.counter_vec("c_total", "C.", &["tenant"]);
        for i in 0..5000 {
            v.with(&[&i.to_string()]).inc();
        }
        assert_eq!(v.0.series.read().len(), SERIES_MAX + 1);
        assert_eq!(v.with(&[OVERFLOW_LABEL]).get(), 4000.0);
    }

    #[test]
    fn registries_are_separate() {
        let (a, b) = (Registry::new(), Registry::new());
        a.counter("x_total", "X.").inc();
        assert_eq!(b.counter("x_total", "X.").get(), 0.0);
    }

    #[test]
    #[should_panic(expected = "BUG: metric x is registered with two shapes")]
    fn two_shapes_are_a_bug() {
        let r = Registry::new();
        r.counter("x", "X.");
        r.gauge("x", "X.");
    }
}
