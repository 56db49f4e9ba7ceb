//! The limits of remote write requests.

use koios_config::ReceiveSection;
use koios_remote_api::WriteLimits;

/// The limits for a request, from the configuration.
pub fn write_limits(section: &ReceiveSection) -> WriteLimits {
    let fixed = WriteLimits::default();
    let bound = |n: u64| if n == 0 { usize::MAX } else { usize::try_from(n).unwrap_or(usize::MAX) };
    WriteLimits {
        labels: bound(section.label_limit),
        name_bytes: bound(section.label_name_length_limit),
        value_bytes: bound(section.label_value_length_limit),
        decoded_bytes: bound(section.body_size_limit).min(fixed.decoded_bytes),
        ..fixed
    }
}

/// The limits for samples from peers. The node that received the request has already checked the labels.
pub fn replica_limits() -> WriteLimits {
    WriteLimits {
        labels: usize::MAX,
        name_bytes: usize::MAX,
        value_bytes: usize::MAX,
        ..WriteLimits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_of_the_configuration_count() {
        assert_eq!(write_limits(&ReceiveSection::default()), WriteLimits::default());
        let text = "koios: {receive: {label_limit: 3, label_value_length_limit: 0, body_size_limit: 64MB}}";
        let configured = write_limits(&koios_config::parse(text, "").unwrap().koios.receive);
        let want = WriteLimits { labels: 3, value_bytes: usize::MAX, ..WriteLimits::default() };
        assert_eq!(configured, want, "the body is never larger than the fixed bound");
    }
}
