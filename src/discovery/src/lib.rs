//! Service discovery: DNS, clouds and registries.
