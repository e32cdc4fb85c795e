//! The fuzz targets: one for each of Ottla's parsers, with its seed inputs.
//!
//! A target panics if a property does not hold. `scripts/fuzz` runs the targets under libFuzzer;
//! the test here runs them on deterministic mutations of their seed inputs.

mod archives;
mod configs;
mod messages;
mod peers;
mod records;
mod schemas;

pub struct Target {
    pub name: &'static str,
    pub run: fn(&[u8]),
    /// Valid inputs, most of them from the data of other tests.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

macro_rules! targets {
    ($($name:literal $run:path, $seeds:path;)*) => {
        pub const TARGETS: &[Target] = &[$(Target { name: $name, run: $run, seeds: $seeds }),*];
    };
}

// `scripts/fuzz` reads the target names from these lines.
targets! {
    "messages" messages::run, messages::seeds;
    "records" records::run, records::seeds;
    "avro" schemas::avro, schemas::avro_seeds;
    "schema-comparison" schemas::compare, schemas::pair_seeds;
    "archive" archives::run, archives::seeds;
    "peers" peers::frames, peers::frame_seeds;
    "metadata" peers::metadata, peers::metadata_seeds;
    "config" configs::run, configs::seeds;
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::TARGETS;

    fn mutate(input: &mut Vec<u8>, rng: &mut StdRng) {
        let at = rng.random_range(0..input.len());
        let end = rng.random_range(at..input.len().min(at + 16));
        match rng.random_range(0..4) {
            0 => input[at] = rng.random(),
            1 => input[at] ^= 1 << rng.random_range(0..8),
            2 => drop(input.drain(at..end)),
            _ => drop(input.splice(at..at, input[at..end].to_vec())),
        }
    }

    #[test]
    fn every_target_holds_for_its_seeds_and_their_mutations() {
        let mut rng = StdRng::seed_from_u64(1);
        for target in TARGETS {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{} has no seeds", target.name);
            seeds.iter().for_each(|seed| (target.run)(seed));
            for _ in 0..500 {
                let mut input = seeds[rng.random_range(0..seeds.len())].clone();
                (0..rng.random_range(1..4)).for_each(|_| mutate(&mut input, &mut rng));
                let outcome = std::panic::catch_unwind(|| (target.run)(&input));
                assert!(outcome.is_ok(), "{}: {input:02x?}", target.name);
            }
        }
    }
}
