//! The names of images, such as `postgres:16` and `docker.io/library/postgres@sha256:…`.

use std::fmt;

use super::digest::Digest;

const HUBS: [&str; 3] = ["docker.io/", "index.docker.io/", "registry-1.docker.io/"];
const BYTES_MAX: usize = 512;

/// All spellings of a name are equal.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Name {
    /// A repository and its tag.
    Tag(String, String),
    /// A repository, which is empty for an image's ID, and the digest of an index, a manifest or a configuration.
    Digest(String, Digest),
}

impl Name {
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(digest) = Digest::parse(text) {
            return Some(Self::Digest(String::new(), digest));
        }
        let (name, digest) = text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
        // A colon before a slash belongs to the registry's port.
        let (repository, tag) =
            name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, "latest"));
        let is_word = |word: &str, signs: &str| {
            word.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '_')
                && word.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
        };
        let mut parts = repository.split('/').enumerate();
        let signs = |place| if place == 0 && repository.contains('/') { "._-:" } else { "._-" };
        let is_valid = is_word(tag, "._-") && parts.all(|(place, it)| is_word(it, signs(place)));
        let repository = HUBS.iter().find_map(|hub| repository.strip_prefix(hub)).unwrap_or(repository);
        let repository =
            repository.strip_prefix("library/").filter(|it| !it.contains('/')).unwrap_or(repository);
        if !is_valid || text.len() > BYTES_MAX || repository == "sha256" {
            return None;
        }
        Some(match digest {
            Some(digest) => Self::Digest(repository.to_owned(), Digest::parse(digest)?),
            None => Self::Tag(repository.to_owned(), tag.to_owned()),
        })
    }

    /// The name that Podman and Buildah give to an image that they have built with this one.
    pub fn on_localhost(&self) -> Self {
        match self {
            Self::Tag(repository, tag) => Self::Tag(format!("localhost/{repository}"), tag.clone()),
            Self::Digest(..) => self.clone(),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tag(repository, tag) => write!(formatter, "{repository}:{tag}"),
            Self::Digest(repository, digest) if repository.is_empty() => digest.fmt(formatter),
            Self::Digest(repository, digest) => write!(formatter, "{repository}@{digest}"),
        }
    }
}
