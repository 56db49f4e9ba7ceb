//! Service discovery in Kubernetes, and the objects of the Prometheus operator.
