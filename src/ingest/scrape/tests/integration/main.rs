//! Integration tests of `koios-scrape`: one program, so that it is linked once, with a module per subject.

mod certificates;
mod connections;
mod hostile;
mod node_exporter;
mod target_lists;
