//! How far a node has come with leaving the cluster, as it gossips it. Pure.

/// Progress of a node's departure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Departure {
    /// Not published yet: the node starts, and neither copies blocks to others nor accepts copies.
    #[default]
    Unpublished,
    /// It is not leaving.
    Stays,
    /// It was told to stop, and waits until another node has left.
    Waits,
    /// It copies its blocks to nodes that stay.
    Copies {
        /// Number of blocks with all their copies.
        done: u64,
        /// Number of all its blocks.
        total: u64,
    },
}

impl Departure {
    /// The value as a field in gossip.
    pub fn to_field(self) -> String {
        match self {
            Self::Unpublished => String::new(),
            Self::Stays => "stays".to_owned(),
            Self::Waits => "waits".to_owned(),
            Self::Copies { done, total } => format!("{done}/{total}"),
        }
    }

    /// Parses the field. An unknown value comes from a later version, which copies blocks too.
    pub fn from_field(field: Option<&str>) -> Self {
        let copies = |text: &str| {
            let (done, total) = text.split_once('/')?;
            Some(Self::Copies { done: done.parse().ok()?, total: total.parse().ok()? })
        };
        match field {
            None | Some("") => Self::Unpublished,
            Some("waits") => Self::Waits,
            Some(text) => copies(text).unwrap_or(Self::Stays),
        }
    }

    /// Text for users; `None` when the node is not leaving.
    pub fn to_text(self) -> Option<String> {
        match self {
            Self::Unpublished | Self::Stays => None,
            Self::Waits => Some("waits until another node has left".to_owned()),
            Self::Copies { done, total } => Some(format!("{done} of {total} blocks are copied to others")),
        }
    }

    /// Whether the node was told to stop.
    pub fn is_told(self) -> bool {
        matches!(self, Self::Waits | Self::Copies { .. })
    }

    /// Whether the node accepts copies of blocks from others.
    pub fn takes_copies(self) -> bool {
        self == Self::Stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_they_were_written() {
        for d in [
            Departure::Unpublished,
            Departure::Stays,
            Departure::Waits,
            Departure::Copies { done: 3, total: 10 },
        ] {
            assert_eq!(Departure::from_field(Some(&d.to_field())), d);
        }
        assert_eq!(Departure::from_field(None), Departure::Unpublished);
        assert_eq!(Departure::from_field(Some("something new")), Departure::Stays);
    }
}
