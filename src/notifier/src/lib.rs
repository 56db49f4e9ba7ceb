//! Notifier: queues alerts and sends them to Alertmanagers.
