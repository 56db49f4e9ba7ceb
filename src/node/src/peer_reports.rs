//! Refuses the calls of peers that have no handler.
// MOVED

pub struct UnknownCalls;

#[async_trait::async_trait]
impl koios_peer::NodeReports for UnknownCalls {
    fn report(&self, _kind: &str) -> Option<String> {
        None
    }

    async fn run_admin_action(&self, _body: &[u8]) -> Result<(), String> {
        Err("this version does not support the request".to_owned())
    }
}
