//! Which site is asked for which producer. Pure.
//!
//! Several sources may offer the same data: the nodes of one site, the sites on one bucket, this cluster itself, and
//! sites that have each other as endpoints. Each producer and place goes to one of them, if possible to its own site.

use hashbrown::HashMap;
use koios_model::{Labels, Matcher};
use koios_store::CatalogueView;
use koios_store::endpoints::site::{Producer, SiteInfo};
use koios_store::own_blocks::OwnBlocks;

use crate::request::select_params::SelectParams;
use crate::samples::site_share::has_labels;

/// A site that a select could ask.
pub(crate) struct Offer<'a> {
    pub site: &'a SiteInfo,
    /// Those of the select, in the terms of the site.
    pub matchers: &'a [Matcher],
    pub is_lost: bool,
}

/// The cluster that asks.
pub(crate) struct Asker<'a> {
    pub select: &'a SelectParams,
    /// Its identity, and those of the clusters that have asked it. They read their own data.
    pub via: &'a [String],
    pub bucket: &'a str,
    pub catalogue: &'a CatalogueView,
    pub own: &'a OwnBlocks,
    /// Whether a producer is wanted at all.
    pub selects: &'a dyn Fn(&Labels) -> bool,
}

/// What a site is asked for, or what is missing with a lost one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assigned {
    pub producers: Vec<Producer>,
    /// Whether it has further producers that match.
    pub has_others: bool,
}

impl Asker<'_> {
    /// Until when this node has the blocks of a producer.
    fn reads_until(&self, producer: &Producer) -> Option<i64> {
        let blocks = self.catalogue.blocks_in(self.select.mint, i64::MAX);
        let own = blocks.filter(|meta| has_labels(&self.own.external_labels(meta), &producer.labels));
        own.map(|meta| meta.max_time - 1).max()
    }
}

/// Returns the part of each offer.
pub(crate) fn assign(offers: &[Offer<'_>], asker: &Asker<'_>) -> Vec<Assigned> {
    let (select, mut all) = (asker.select, Vec::new());
    for (at, offer) in offers.iter().enumerate() {
        let own = offer.site.labels.without(&select.reader.replica_labels.names);
        for p in offer.site.producers.iter().filter(|p| p.mint <= select.maxt && select.mint <= p.maxt) {
            if offer.matchers.iter().all(|m| p.labels.get(&m.name).is_none_or(|value| m.matches(value))) {
                let is_own =
                    p.writer == offer.site.cluster || (!own.is_empty() && has_labels(&p.labels, &own));
                all.push((at, p, is_own && p.hops == 0));
            }
        }
    }
    all.sort_by_key(|(at, p, is_own)| (offers[*at].is_lost, !is_own, p.hops));
    let buckets = HashMap::<_, _>::from_iter(
        offers.iter().filter(|o| !o.is_lost).map(|o| (&o.site.cluster, &o.site.bucket)),
    );
    let (mut parts, mut given) = (vec![Assigned::default(); offers.len()], HashMap::new());
    for (at, p, is_own) in all {
        let Offer { site, is_lost, .. } = offers[at];
        let is_here = p.place == asker.bucket && asker.catalogue.was_read();
        // A site shows its older blocks with today's labels, and others may not know these.
        let is_at_writer = p.writer != site.cluster && buckets.get(&p.writer) == Some(&&p.place);
        let is_unwanted = is_at_writer
            || asker.via.contains(&p.place)
            || p.path.iter().any(|cluster| asker.via.contains(cluster))
            || (is_here && (!is_own || asker.via.contains(&p.writer)))
            || !(asker.selects)(&p.labels);
        if is_unwanted {
            parts[at].has_others = true;
            continue;
        }
        let (first, until) = given.entry((&p.labels, &p.place)).or_insert((at, p.maxt));
        let elsewhere = (*first != at).then_some(*until);
        if *first == at {
            *until = p.maxt.max(*until);
        }
        if is_lost {
            // Others may not have seen its last blocks yet.
            let until = elsewhere.max(is_here.then(|| asker.reads_until(p)).flatten());
            if until.is_none_or(|until| until < p.maxt.min(select.maxt)) {
                parts[at]
                    .producers
                    .push(Producer { mint: until.map_or(p.mint, |t| p.mint.max(t + 1)), ..p.clone() });
            }
        } else if elsewhere.is_some() || select.outside.taken.has_producer(&p.labels) {
            parts[at].has_others = true;
        } else {
            parts[at].producers.push(p.clone());
        }
    }
    parts
}
