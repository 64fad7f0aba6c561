//! The methods that rustls asks of every certificate verifier, and that none of ours decides itself.

/// Implements the checks of a handshake's signature: `by` another verifier, or `with` a set of
/// algorithms, which also serves version 1 certificates. Both are fields of `self`.
#[macro_export]
macro_rules! handshake_checks {
    ($how:ident $($field:ident).+) => {
        $crate::handshake_checks!(@method verify_tls12_signature $how $($field).+);
        $crate::handshake_checks!(@method verify_tls13_signature $how $($field).+);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::handshake_checks!(@schemes $how self.$($field).+)
        }
    };
    (@schemes by $verifier:expr) => { $verifier.supported_verify_schemes() };
    (@schemes with $algorithms:expr) => { $algorithms.supported_schemes() };
    (@method $name:ident $how:ident $($field:ident).+) => {
        fn $name(
            &self,
            message: &[u8],
            cert: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::handshake_checks!(@$how self.$($field).+, $name(message, cert, signed))
        }
    };
    (@by $verifier:expr, $($call:tt)+) => { $verifier.$($call)+ };
    (@with $algorithms:expr, $name:ident($message:ident, $cert:ident, $signed:ident)) => {
        match $crate::pem::version1::Version1::parse($cert) {
            Some(cert) => cert.$name($message, $signed, &$algorithms),
            None => rustls::crypto::$name($message, $cert, $signed, &$algorithms),
        }
    };
}
