//! Adapters to Thanos' gRPC APIs: the cluster's series for StoreAPI clients (`store_api_source`), PromQL for Thanos queriers
//! (`thanos_query`), and the merging and filters of the Rules API (`rule_groups`).

pub mod rule_groups;
pub mod store_api_source;
pub mod thanos_query;
