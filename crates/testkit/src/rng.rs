//! Reproducible random damage to backups.

/// A random number generator (xorshift) with a seed, so that a failure can be reproduced.
#[derive(Debug)]
pub struct Rng(pub u64);

impl Rng {
    pub fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next_u64() % bound as u64).unwrap()
    }
}

/// Damages the bytes in one of several ways, and describes it.
pub fn damage(bytes: &mut Vec<u8>, rng: &mut Rng) -> String {
    let at = rng.below(bytes.len());
    match rng.below(5) {
        0 => {
            bytes[at] ^= 1 << rng.below(8);
            format!("bit flipped at {at}")
        }
        1 => {
            bytes.truncate(at);
            format!("cut at {at}")
        }
        2 => {
            let len = (1 + rng.below(40)).min(bytes.len() - at);
            bytes.drain(at..at + len);
            format!("{len} bytes dropped at {at}")
        }
        3 => {
            let len = (1 + rng.below(600)).min(bytes.len() - at);
            bytes[at..at + len].fill(0);
            format!("{len} bytes zeroed at {at}")
        }
        _ => {
            let len = (1 + rng.below(40)).min(bytes.len() - at);
            let again = bytes[at..at + len].to_vec();
            bytes.splice(at..at, again);
            format!("{len} bytes repeated at {at}")
        }
    }
}
