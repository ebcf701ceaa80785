//! Combines CRC-32C checksums without their data. The `crc32c` crate's function for that takes microseconds, which is
//! longer than hashing most records again.
//!
//! A checksum is a polynomial over GF(2), with the coefficient of x^0 in the highest bit. Appending n bytes multiplies
//! it by x^(8n), modulo the Castagnoli polynomial, and adds their checksum.

const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= b * (a >> 31);
        a <<= 1;
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

/// x^(8n), for each value of each byte of n.
static POWERS: [[u32; 256]; 4] = {
    let (mut powers, mut base, mut place) = ([[ONE; 256]; 4], ONE >> 8, 0);
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = multiply(powers[place][digit - 1], base);
            digit += 1;
        }
        base = multiply(powers[place][255], base);
        place += 1;
    }
    powers
};

/// The checksum of two strings, concatenated. `len` is the length of the second.
pub(crate) fn combine(first: u32, second: u32, len: u32) -> u32 {
    let factors = POWERS
        .iter()
        .zip(len.to_le_bytes())
        .map(|(powers, digit)| powers[usize::from(digit)]);
    factors.fold(first, |crc, factor| multiply(factor, crc)) ^ second
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combining_equals_appending() {
        let data = Vec::from_iter((0..17_000_000_u32).map(|n| (n ^ n >> 9) as u8));
        let first = crc32c::crc32c(b"key");
        for len in (0..600).chain([65_535, 65_536, 1_572_864, 1 << 24, data.len()]) {
            let second = &data[..len];
            assert_eq!(
                combine(first, crc32c::crc32c(second), len as u32),
                crc32c::crc32c_append(first, second),
                "{len}"
            );
        }
    }
}
