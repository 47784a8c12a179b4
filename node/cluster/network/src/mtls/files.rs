//! Certificates from files that another system manages, for example cert-manager.
//!
//! The files are read periodically and their content is compared. That works for every way of
//! changing them, such as a new target of a symbolic link or a rewritten file. While the files do
//! not fit together, as in the middle of a change, the previous certificates stay in use.

use std::path::Path;

use callboard_config::CertificateFiles;
use callboard_util::text;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Error, TlsMaterial};

/// The content of the files when they were read.
#[derive(Clone, PartialEq, Eq)]
pub struct CertificateContent([Vec<u8>; 3]);

impl CertificateContent {
    /// Reads the three files. The caller compares the content with the last one.
    ///
    /// # Errors
    ///
    /// If a file cannot be read.
    pub fn read(files: &CertificateFiles) -> Result<Self, Error> {
        let read = |path: &Path| {
            let pem = std::fs::read(path).map(|bytes| text::decode_pem(&bytes).into_bytes());
            pem.map_err(|why| Error::Read {
                path: path.to_owned(),
                why,
            })
        };
        Ok(Self([
            read(&files.certificate)?,
            read(&files.key)?,
            read(&files.authority)?,
        ]))
    }

    /// Parses the content. An error names its file, from `files`.
    ///
    /// # Errors
    ///
    /// If a file does not have the right content, or the files do not fit together.
    pub fn to_material(&self, files: &CertificateFiles) -> Result<TlsMaterial, Error> {
        let Self([certificate, key, authority]) = self;
        let chain = parse_certificates(certificate, &files.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| Error::Content {
            path: files.key.clone(),
            why: "holds no private key in PEM form".to_owned(),
        })?;

        Ok(TlsMaterial::new(
            chain,
            key,
            &parse_certificates(authority, &files.authority)?,
        )?)
    }
}

fn parse_certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) | Err(_) => Err(Error::Content {
            path: path.to_owned(),
            why: "holds no certificate in PEM form".to_owned(),
        }),
    }
}
