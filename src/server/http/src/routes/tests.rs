//! Compares the router with the table of rules.

use std::collections::BTreeSet;

use actix_web::App;
use actix_web::test::{TestRequest, call_service, init_service};
use koios_auth::routes::{HTTP_ROUTES, Rule};

/// A path that the pattern matches.
fn example(pattern: &str) -> String {
    Vec::from_iter(pattern.split('/').map(|part| if part.starts_with('{') { "metric_names" } else { part }))
        .join("/")
}

#[actix_web::test]
async fn every_route_has_a_rule() {
    let app = init_service(App::new().configure(|config| super::register(config, true))).await;
    let router =
        call_service(&app, TestRequest::default().to_request()).await.request().resource_map().clone();
    // actix shows its table only through `Debug`. That has the patterns of scopes and of resources apart.
    let shown = format!("{router:?}");
    let parts =
        BTreeSet::from_iter(shown.split('"').filter(|text| text.starts_with('/')).chain([""]).map(example));
    let paths = parts.iter().flat_map(|scope| parts.iter().map(move |resource| format!("{scope}{resource}")));
    let patterns = BTreeSet::from_iter(paths.filter_map(|path| router.match_pattern(&path)));
    let listed = BTreeSet::from_iter(HTTP_ROUTES.iter().map(|row| row.0.to_owned()));
    let differing = Vec::from_iter(patterns.symmetric_difference(&listed));
    assert!(differing.is_empty(), "src/server/auth/src/routes.rs and the router differ in {differing:?}");
    for (pattern, method) in
        patterns.iter().flat_map(|p| ["GET", "POST", "PUT", "DELETE", "PATCH"].map(|m| (p, m)))
    {
        let request = TestRequest::with_uri(&example(pattern)).method(method.parse().unwrap());
        // Without the state of a node, most handlers answer 500.
        let status = call_service(&app, request.to_request()).await.status().as_u16();
        let has_rule = Rule::of_http(pattern, method) != Rule::AnyOf(&[]);
        assert!(
            has_rule || [404, 405].contains(&status),
            "src/server/auth/src/routes.rs lacks {method} {pattern}"
        );
    }
}
