//! Templates that never end or grow without bound, and randomly damaged ones.

use crate::{alert, cases, console};

#[test]
fn every_limit_ends_the_expansion() {
    let parentheses = format!("{{{{{}1{}}}}}", "(".repeat(5000), ")".repeat(5000));
    for (text, want) in [
        ("{{range 9000000000000}}{{end}}", "1000000 steps"),
        (r#"{{define "a"}}{{template "a"}}{{end}}{{template "a"}}"#, "maximum template depth"),
        (r#"{{range 9}}{{printf "%999999d" 1}}{{end}}"#, "bytes of output"),
        (r#"{{$s := "x"}}{{range 99}}{{$s = print $s $s}}{{end}}"#, "bytes in one text"),
        (r#"{{range 999}}{{$s := printf "%999999d" 1}}{{end}}"#, "bytes of intermediate results"),
        (r#"{{$a := printf "%999d" 1}}{{range 30}}{{$a = args $a $a}}{{end}}{{$a}}"#, "bytes in one text"),
        ("{{$a := 1}}{{range 99}}{{$a = args $a}}{{end}}", "nested args"),
        (r#"{{range 9999}}{{query "up"}}{{end}}"#, "1000 queries"),
        (&parentheses, "levels of nesting"),
        (&"{{if 1}}".repeat(5000), "levels of nesting"),
    ] {
        let error = alert("A", text).unwrap_err();
        assert!(error.is_limit() && error.to_string().contains(want), "{error}");
    }
    assert!(console("p", r#"{{define "a"}}{{tmpl "a" .}}{{end}}{{tmpl "a" .}}"#).unwrap_err().is_limit());
}

#[test]
fn a_long_chain_of_conditions_is_not_nesting() {
    let text = format!("{{{{if 0}}}}{}{{{{else}}}}last{{{{end}}}}", "{{else if 0}}".repeat(2000));
    assert_eq!(alert("A", &text).unwrap(), "last");
}

#[test]
fn damaged_templates_give_a_result_or_an_error() {
    let files = [
        include_str!("../cases/alerts.txt"),
        include_str!("../cases/syntax_errors.txt"),
        include_str!("../cases/console.html"),
    ];
    let corpus: Vec<Vec<char>> = cases(&files.concat()).iter().map(|text| text.chars().collect()).collect();
    let rounds = if std::env::var_os("KOIOS_TEST_ALL_CASES").is_some() { 500_000 } else { 10_000 };
    let mut state = 1_u64;
    let mut below = |n: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % n
    };
    let mut expanded = 0;
    for round in 0..rounds {
        let mut text = corpus[below(corpus.len())].clone();
        for _ in 0..=below(2) {
            let (other, at) = (&corpus[below(corpus.len())], below(text.len() + 1));
            let piece = other.iter().skip(below(other.len())).take(below(6)).copied();
            text.splice(at..text.len().min(at + below(4)), piece);
        }
        let text: String = text.into_iter().collect();
        let result = std::panic::catch_unwind(|| alert("A", &text).or_else(|_| console("p", &text)));
        match result.unwrap_or_else(|_| panic!("round {round}: {text}")) {
            Ok(_) => expanded += 1,
            Err(error) => assert!(error.cause().starts_with("template: "), "{error}"),
        }
    }
    assert!(expanded > rounds / 20, "only {expanded} templates were valid");
}
