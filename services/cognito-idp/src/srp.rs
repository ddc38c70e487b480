//! The Secure Remote Password protocol, as Cognito's clients speak it: the client proves that it
//! knows the password, and does not send it. The group is that of RFC 3526 with 3,072 bits. Source:
//! <https://docs.aws.amazon.com/cognito/latest/developerguide/amazon-cognito-user-pools-authentication-flow.html>

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use crypto_bigint::modular::{BoxedMontyForm, BoxedMontyParams};
use crypto_bigint::{BoxedUint, Odd};

const BITS: u32 = 3_072;
const PRIME: &str = "\
FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74\
020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437\
4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7ED\
EE386BFB5A899FA5AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF05\
98DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356208552BB\
9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3B\
E39E772C180E86039B2783A2EC07A28FB5C55DF06F4C52C9DE2BCBF695581718\
3995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33\
A85521ABDF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7\
ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6BF12FFA06D98A0864\
D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E2\
08E24FA074E5AB3143DB5BFCE0FD108E4B82D120A93AD2CAFFFFFFFFFFFFFFFF";
const GENERATOR: u8 = 2;
/// The info input of the key derivation (HKDF): the text "Caldera Derived Key", followed by the
/// counter of the only output block.
const KEY_INFO: &[u8] = b"Caldera Derived Key\x01";
const KEY_LEN: usize = 16;

/// The prime modulus of the SRP group, with the parameters for modular arithmetic.
struct SrpGroup {
    prime: Vec<u8>,
    params: BoxedMontyParams,
}

static GROUP: LazyLock<SrpGroup> = LazyLock::new(|| {
    let prime = hex::decode(PRIME).expect("the constant has hexadecimal digits");
    let modulus = Odd::new(BoxedUint::from_be_slice_truncated(&prime, BITS));
    let modulus = modulus.into_option().expect("the prime is odd");
    SrpGroup {
        prime,
        params: BoxedMontyParams::new(modulus),
    }
});

fn number(bytes: &[u8]) -> BoxedMontyForm {
    let number = BoxedUint::from_be_slice_truncated(bytes, BITS);
    BoxedMontyForm::new(number, &GROUP.params)
}

fn bytes(number: &BoxedMontyForm) -> Vec<u8> {
    number.retrieve().to_be_bytes().into_vec()
}

/// Raises a number to a power of at most 256 bits.
fn power(base: &BoxedMontyForm, exponent: &[u8]) -> BoxedMontyForm {
    base.pow(&BoxedUint::from_be_slice_truncated(exponent, 256))
}

/// Encodes a big-endian number as a positive integer: leading zero bytes are removed, and one is
/// prepended if the top bit is set. All hashes in the protocol take numbers in this form.
pub(crate) fn positive(bytes: &[u8]) -> Vec<u8> {
    let start = bytes.iter().position(|byte| *byte != 0);
    let bytes = bytes
        .get(start.unwrap_or(bytes.len())..)
        .unwrap_or_default();
    let has_sign = bytes.first().is_none_or(|first| *first >= 0x80);
    let sign: &[u8] = if has_sign { &[0] } else { &[] };
    [sign, bytes].concat()
}

fn hash(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA256, &parts.concat()).as_ref().to_vec()
}

/// Returns the verifier of a password. `identity` is the name of the pool and that of the user,
/// without a separator.
pub(crate) fn verifier(identity: &str, password: &str, salt: &[u8]) -> Vec<u8> {
    let inner = hash(&[format!("{identity}:{password}").as_bytes()]);
    let exponent = hash(&[&positive(salt), &inner]);
    bytes(&power(&number(&[GENERATOR]), &exponent))
}

/// Returns the server's public value for a 32-byte secret.
pub(crate) fn public(verifier: &[u8], secret: &[u8]) -> Vec<u8> {
    let factor = hash(&[&positive(&GROUP.prime), &[GENERATOR]]);
    let blinded = number(&factor).mul(&number(verifier));
    bytes(&blinded.add(&power(&number(&[GENERATOR]), secret)))
}

/// Returns the session key that server and client share if the client knows the password. `None`:
/// the client's public value is invalid, because it would make the key independent of the password.
pub(crate) fn key(
    client: &[u8],
    server: &[u8],
    secret: &[u8],
    verifier: &[u8],
) -> Option<hmac::Key> {
    let client = positive(client);
    let number_bytes = client.strip_prefix(&[0]).unwrap_or(&client);
    let is_reduced = match number_bytes.len().cmp(&GROUP.prime.len()) {
        std::cmp::Ordering::Less => !number_bytes.is_empty(),
        std::cmp::Ordering::Equal => number_bytes < GROUP.prime.as_slice(),
        std::cmp::Ordering::Greater => false,
    };
    if !is_reduced {
        return None;
    }
    let scrambling = hash(&[&client, &positive(server)]);
    let base = number(&client).mul(&power(&number(verifier), &scrambling));
    let shared = positive(&bytes(&power(&base, secret)));
    let salt = hmac::Key::new(hmac::HMAC_SHA256, &positive(&scrambling));
    let extracted = hmac::sign(&salt, &shared);
    let expanding = hmac::Key::new(hmac::HMAC_SHA256, extracted.as_ref());
    let key = hmac::sign(&expanding, KEY_INFO);
    let key = key.as_ref().get(..KEY_LEN)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client's side, as `amazon-cognito-identity-js` computes it: `(B - k * g^x)^(a + u * x)`.
    #[test]
    fn both_sides_have_the_same_key() {
        let (salt, secret, own) = ([0x47; 16], [9; 32], [5; 16]);
        let (identity, password) = ("AbCdEfGhIanna", "Passw0rd!");
        let verifier = verifier(identity, password, &salt);
        let server = public(&verifier, &secret);
        let client = bytes(&power(&number(&[GENERATOR]), &own));
        let server_key = key(&client, &server, &secret, &verifier).unwrap();

        let inner = hash(&[format!("{identity}:{password}").as_bytes()]);
        let exponent = hash(&[&positive(&salt), &inner]);
        let factor = hash(&[&positive(&GROUP.prime), &[GENERATOR]]);
        let public = power(&number(&[GENERATOR]), &exponent);
        let base = number(&server).add(&number(&factor).mul(&public).neg());
        let scrambling = hash(&[&positive(&client), &positive(&server)]);
        // Compute `base^(a + u * x)` as `(base^x)^u * base^a`.
        let shared = power(&power(&base, &exponent), &scrambling).mul(&power(&base, &own));
        let salt = hmac::Key::new(hmac::HMAC_SHA256, &positive(&scrambling));
        let extracted = hmac::sign(&salt, &positive(&bytes(&shared)));
        let expanding = hmac::Key::new(hmac::HMAC_SHA256, extracted.as_ref());
        let client_key = hmac::sign(&expanding, KEY_INFO);
        let client_key = hmac::Key::new(hmac::HMAC_SHA256, &client_key.as_ref()[..KEY_LEN]);
        let signed = hmac::sign(&client_key, b"claim");
        assert!(hmac::verify(&server_key, b"claim", signed.as_ref()).is_ok());
    }

    #[test]
    fn numbers_that_need_no_password_are_rejected() {
        let server = public(&[1], &[9; 32]);
        for client in [
            &[0_u8; 0][..],
            &[0, 0],
            GROUP.prime.as_slice(),
            &[0xff; 400],
        ] {
            assert!(key(client, &server, &[9; 32], &[1]).is_none());
        }
    }

    #[test]
    fn numbers_have_one_form() {
        for (bytes, form) in [
            (&[0, 0, 1][..], &[1][..]),
            (&[0x80], &[0, 0x80]),
            (&[0x7f, 0], &[0x7f, 0]),
            (&[], &[0]),
        ] {
            assert_eq!(positive(bytes), form);
        }
    }
}
