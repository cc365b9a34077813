//! Combines the measurements on several nodes into one entry of a receipt.

use super::Measured;

/// For a state that every node must be in.
pub(crate) fn all(nodes: Vec<Measured>) -> Measured {
    combine(nodes, |measured| match measured {
        Measured::No(_) => 0,
        Measured::Unknown(_) => 1,
        Measured::Yes(_) => 2,
    })
}

/// For an effect that depends on what a node does: the steps under `during` need not keep all nodes busy.
pub(crate) fn any(nodes: Vec<Measured>) -> Measured {
    combine(nodes, |measured| match measured {
        Measured::Yes(_) => 0,
        Measured::Unknown(_) => 1,
        Measured::No(_) => 2,
    })
}

/// Returns the result with the lowest rank, and the figures of all nodes.
fn combine(mut nodes: Vec<Measured>, rank: fn(&Measured) -> u8) -> Measured {
    let details =
        nodes.iter().map(|(Measured::Yes(text) | Measured::No(text) | Measured::Unknown(text))| text.as_str());
    let details = details.collect::<Vec<_>>().join("; ");
    nodes.sort_by_key(rank);
    match nodes.first() {
        Some(Measured::Yes(_)) => Measured::Yes(details),
        Some(Measured::No(_)) => Measured::No(details),
        Some(Measured::Unknown(_)) => Measured::Unknown(details),
        None => Measured::No("it affected no machine".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_of_all_nodes_are_kept() {
        let nodes = || vec![Measured::Yes("a".to_owned()), Measured::No("b".to_owned())];
        assert_eq!([all(nodes()), any(nodes())], [Measured::No("a; b".to_owned()), Measured::Yes("a; b".to_owned())]);
        assert!(matches!(all(Vec::new()), Measured::No(_)));
    }
}
