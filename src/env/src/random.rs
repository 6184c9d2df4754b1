//! A counter-based RNG: every sample is a function of (seed, domain, site, ordinal) and is independent of earlier
//! samples.
//!
//! Removing a fault, or adding an option or a sample elsewhere, changes no other sample, so the rest of a shrunk or
//! edited schedule replays unchanged. The seed comes from the operating system in production and from the scenario in
//! the simulator. Node code has no other source of randomness.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use xxhash_rust::xxh3::xxh3_64;

/// Each caller of [`Draws::own_site`] has so many ordinals.
const OWN_ORDINALS: u64 = 1 << 32;

/// A random number source for one domain ("timers", "schedule", …).
#[derive(Clone, Debug)]
pub struct Draws {
    seed: u64,
    domain: u64,
    /// The number of calls of [`Draws::own_site`] so far, by the name of the site. Clones share it.
    owners: Arc<Mutex<BTreeMap<&'static str, u64>>>,
    #[cfg(madsim)]
    salt: Option<fn() -> u64>,
}

impl Draws {
    /// Creates the random number source for `domain` from `seed`.
    pub fn new(seed: u64, domain: &str) -> Self {
        Self {
            seed,
            domain: xxh3_64(domain.as_bytes()),
            owners: Arc::default(),
            #[cfg(madsim)]
            salt: None,
        }
    }

    /// Mixes the current value of `salt` into the seed of each sample, so that the simulator can reseed a run while it
    /// executes. A value of 0 changes nothing.
    #[cfg(madsim)]
    pub fn salted(self, salt: fn() -> u64) -> Self {
        Self { salt: Some(salt), ..self }
    }

    /// Returns sample number `ordinal` at `site`. A site is a name plus a number that identifies a node, link or
    /// client.
    pub fn draw(&self, site: &str, number: u64, ordinal: u64) -> Draw {
        let seed = self.seed;
        #[cfg(madsim)]
        let seed = seed ^ self.salt.map_or(0, |salt| salt());
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        key[8..16].copy_from_slice(&self.domain.to_le_bytes());
        key[16..24].copy_from_slice(&xxh3_64(site.as_bytes()).to_le_bytes());
        key[24..].copy_from_slice(&number.to_le_bytes());
        let mut rng = ChaCha8Rng::from_seed(key);
        rng.set_stream(ordinal);
        Draw(rng)
    }

    /// Returns the sequence of samples at `site`. The returned value tracks the ordinal.
    pub fn site(&self, site: &'static str, number: u64) -> Site {
        Site { draws: self.clone(), site, number, ordinal: 0 }
    }

    /// Like [`Draws::site`], but every call returns a different sequence, even across clones. Use it for unique IDs.
    pub fn own_site(&self, site: &'static str, number: u64) -> Site {
        let mut owners = self.owners.lock().expect("nothing panics while it holds them");
        let owner = owners.entry(site).or_default();
        let ordinal = owner.wrapping_mul(OWN_ORDINALS);
        *owner += 1;
        Site { ordinal, ..self.site(site, number) }
    }
}

/// The sequence of samples at one site.
#[derive(Clone, Debug)]
pub struct Site {
    draws: Draws,
    site: &'static str,
    number: u64,
    ordinal: u64,
}

impl Site {
    /// Returns the next sample of this site.
    #[allow(clippy::should_implement_trait)] // not an iterator: it never ends
    pub fn next(&mut self) -> Draw {
        self.ordinal += 1;
        self.draws.draw(self.site, self.number, self.ordinal)
    }
}

/// One sample: a small generator for a few related random values.
#[derive(Clone, Debug)]
pub struct Draw(ChaCha8Rng);

impl Draw {
    /// 64 uniform bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Uniform in `0..bound`; 0 if the bound is 0. The bias of the multiplication is below 2^-32 for our bounds.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// Uniform in `low..=high` (`low` if the range is empty).
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// True with probability `probability`.
    pub fn chance(&mut self, probability: f64) -> bool {
        ((self.bits() >> 11) as f64) < probability * (1u64 << 53) as f64
    }

    /// One of `items`; `None` if there are none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }

    /// Shuffles `items` in place.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            items.swap(i, self.below(i as u64 + 1) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_depends_on_every_coordinate_and_on_nothing_else() {
        let bits = |seed, domain: &str, site: &str, number, ordinal| {
            Draws::new(seed, domain).draw(site, number, ordinal).bits()
        };
        let one = bits(1, "schedule", "link", 2, 3);
        assert_eq!(one, bits(1, "schedule", "link", 2, 3));
        for other in [
            bits(2, "schedule", "link", 2, 3),
            bits(1, "workload", "link", 2, 3),
            bits(1, "schedule", "node", 2, 3),
            bits(1, "schedule", "link", 3, 3),
            bits(1, "schedule", "link", 2, 4),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn whoever_wants_draws_of_its_own_gets_them_from_a_clone_too() {
        let draws = Draws::new(1, "test");
        let (mut first, mut second) = (draws.own_site("id", 7), draws.clone().own_site("id", 7));
        let first = first.next().bits();
        assert_eq!(first, draws.draw("id", 7, 1).bits(), "the first caller has those of the site");
        assert_ne!(first, second.next().bits());
    }

    #[test]
    fn draws_stay_inside_their_bounds() {
        let mut site = Draws::new(7, "test").site("bounds", 0);
        for _ in 0..10_000 {
            assert!(site.next().below(10) < 10);
            assert!((5..=9).contains(&site.next().between(5, 9)));
            assert_eq!(site.next().between(4, 4), 4);
            assert!(!site.next().chance(0.0) && site.next().chance(1.0));
        }
        assert_eq!(site.next().below(0), 0);
        assert_eq!(site.next().pick::<u8>(&[]), None);
    }
}
