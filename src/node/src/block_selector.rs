//! Old paths of moved code.
// MOVED

pub use crate::components::storage_flags::SelectorArgs;

#[derive(Clone, Debug)]
pub struct BlockSelector(pub koios_store::BlockSelector);

impl BlockSelector {
    pub fn read(args: &SelectorArgs) -> Result<Self, String> {
        args.read().map(Self)
    }
}
