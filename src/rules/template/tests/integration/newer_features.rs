//! What Prometheus 3 and its Go have and the Prometheus of `comparison` lacks. Expected values follow their manuals.

use std::sync::Arc;

use koios_model::FloatHistogram;
use koios_template::SampleValue;

use crate::{alert, alert_with, console};

#[test]
fn newer_syntax_and_functions() {
    for (text, want) in [
        ("{{range 3}}{{.}}{{end}} {{range $i := 0}}x{{else}}none{{end}}", "012 none"),
        ("{{with $labels.no}}a{{else with $labels.job}}{{.}}{{else}}c{{end}}", "nöde"),
        ("{{$k := 0}}{{$v := 0}}{{range $k, $v = $externalLabels}}{{end}}{{$k}}={{$v}}", "site=north"),
        ("{{now}} {{(now | toTime).UnixMilli}}", "1.7000000005e+09 1700000000500"),
        ("{{toDuration 5400}} {{toDuration 0.0015}} {{(toDuration 90).Minutes}}", "1h30m0s 1.5ms 1.5"),
        (r#"{{("-1h" | parseDuration | toDuration | (toTime 7200).Add).Unix}}"#, "3600"),
        ("{{(toTime 100).Sub (toTime 10) | humanizeDuration}}", "1m 30s"),
        (r#"{{urlQueryEscape "a b&c"}}"#, "a+b%26c"),
        (r#"{{title "it's db.one my_disk read-only"}}"#, "It's Db.one My_disk Read-Only"),
        (r#"{{slice $labels.job 0 2}}"#, "n\u{fffd}"),
    ] {
        assert_eq!(alert("A", text).as_deref(), Ok(want), "{text}");
    }
}

#[test]
fn newer_errors() {
    for (text, want) in [
        ("{{gt $value 1}}", "error calling gt: incompatible types for comparison: float64 and int"),
        (r#"{{parseDuration "1x"}}"#, r#"unknown unit "x" in duration "1x""#),
        (r#"{{query "failing"}}"#, r#"at <query "failing">: error calling query: no quorum"#),
        ("{{.Job}}", "ExternalURL string; Value interface {} }"),
    ] {
        let error = alert("A", text).unwrap_err();
        assert!(error.to_string().ends_with(want) && !error.is_limit(), "{error}");
    }
}

#[test]
fn the_value_may_be_a_histogram() {
    let value = SampleValue::Histogram(Arc::new(FloatHistogram {
        count: 4.0,
        sum: 5.5,
        ..FloatHistogram::default()
    }));
    assert_eq!(
        alert_with("A", "{{$value}} {{$value.Sum}}", value.clone()).unwrap(),
        "{count:4, sum:5.5} 5.5"
    );
    let error = alert_with("A", "{{humanize $value}}", value).unwrap_err();
    assert!(error.to_string().ends_with("can't convert *histogram.FloatHistogram to float"));
}

#[test]
fn values_cannot_end_template_literals_or_comments() {
    let page = console("p", r#"<script>`{{"${`"}} ${ {{"a"}} }` /* {{"*/"}} */</script><!-- {{"-->"}} -->"#);
    assert_eq!(page.unwrap(), r#"<script>`\$\{\u0060 ${ "a" }` /*  */</script><!--  -->"#);
}
