//! Query frontend: result cache, splitting, cost, statistics.
