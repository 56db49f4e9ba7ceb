//! Templates: Go's text/template with the functions of Prometheus.
