//! Signs a client's own certificate request (PKCS #10), so that its key never leaves it.

use std::path::{Path, PathBuf};

use rcgen::{ExtendedKeyUsagePurpose, SubjectPublicKeyInfo};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer as _;

use super::authority::Authority;
use super::{CaFolder, PkiError, Validity, file_stem, files, index, named, sign};
use crate::pem::{PEM_FILE_BYTES_MAX, PemError};

impl CaFolder<'_> {
    /// Issues a client's certificate for the key of a request. Of what that asks for, only the common
    /// name counts, unless `name` is given. Returns the name and the certificate's path.
    ///
    /// # Errors
    /// The request is not valid, there is no authority, or `out_dir` has such a certificate.
    pub fn sign_request(
        self,
        request: &Path,
        name: Option<&str>,
        validity: Validity,
        out_dir: &Path,
    ) -> Result<(String, PathBuf), PkiError> {
        let unusable = |detail: &str| {
            PkiError::from(PemError::Unusable { path: request.into(), detail: detail.into() })
        };
        let der = read(request)?;
        let (_, parsed) = X509CertificationRequest::from_der(&der).map_err(|_| {
            unusable("it is no certificate request; make one with `openssl req -new`")
        })?;
        parsed.verify_signature().map_err(|_| {
            unusable("its signature is not valid, or its key is not RSA of 2048 bits or more, P-256, P-384 or Ed25519")
        })?;
        let info = &parsed.certification_request_info;
        let asked = || info.subject.iter_common_name().next()?.as_str().ok();
        let name =
            name.or_else(asked).ok_or_else(|| unusable("it has no common name; give --name"))?;
        let mut params = named(name, &[ExtendedKeyUsagePurpose::ClientAuth])?;
        let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?;

        let authority = Authority::open(self)?;
        let _lock = files::lock(&authority.paths.lock)?;
        files::ensure_private_dir(out_dir)?;
        let path = out_dir.join(format!("{}.pem", file_stem(name)));
        files::refuse_existing(&path)?;
        let (cert, entry) = sign(&authority, "client", &key, &mut params, validity)?;
        let mut entries = index::load(&authority.paths.index)?;
        entries.push(entry);
        index::store(&authority.paths.index, &entries)?;
        files::write_new(&path, files::PUBLIC_MODE, &cert)?;
        Ok((name.to_owned(), path))
    }
}

/// The DER of a file that has DER or PEM.
fn read(path: &Path) -> Result<Vec<u8>, PkiError> {
    use std::io::Read as _;

    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(PEM_FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|source| PkiError::Io { path: path.into(), source })?;
    let text = verge_model::text::decode(&bytes).unwrap_or_default();
    let text = Vec::from_iter(text.lines().map(str::trim)).join("\n");
    let section = Pem::iter_from_buffer(text.as_bytes())
        .map_while(Result::ok)
        .find(|it| X509CertificationRequest::from_der(&it.contents).is_ok());
    Ok(section.map_or(bytes, |it| it.contents))
}
