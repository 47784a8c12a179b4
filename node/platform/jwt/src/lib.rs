//! JSON Web Tokens, for the bearer middleware, API proxies and the accounts of the registry.
//!
//! ```text
//!   token  reads and makes tokens, and checks their signatures
//!   keys   public keys, and sets of them
//!   pem    keys in PEM texts
//!   cache  when a published key set is fetched, and how long it is valid
//! ```
//!
//! The callers check the claims, because each follows the rules of a different product. They also
//! provide the clock and the network.

mod cache;
pub mod keys;
pub mod pem;
mod token;

pub use cache::KeyCache;
pub use token::{
    ASYMMETRIC_ALGORITHMS, Hs512Secret, SYMMETRIC_ALGORITHMS, SignedToken, TokenError, TokenFields,
    TokenHeader, sign,
};
