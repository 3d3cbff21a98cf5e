//! An object store in a bucket of any provider.

use std::{collections::HashSet, ops::Range, path::PathBuf};

use async_trait::async_trait;
use jiff::Timestamp;

use crate::{
    body::Body,
    bucket_client::{BucketClient, Location, UploadContext},
    config::StoreConfig,
    credentials::require_secret,
    error::{Error, ErrorKind, Result},
    paths::Paths,
    reload::Reloading,
    store::{ByteStream, Immutability, ListedObject, Object, ObjectStore},
    upload::upload,
};

#[derive(Debug)]
pub(crate) struct BucketStore<C> {
    clients: Reloading<C>,
    location: Location,
    /// Whether the configured prefix begins with a slash, which keys here never do.
    has_leading_slash: bool,
}

impl<C: BucketClient> BucketStore<C> {
    /// `connect` makes a client from the credentials. It is called again when `credential_files` change.
    pub(crate) fn open(
        config: &StoreConfig,
        credential_files: Vec<PathBuf>,
        connect: fn(&StoreConfig) -> Result<C>,
    ) -> Result<Self> {
        let prefix = config.key_prefix()?;
        let file = config.file.as_deref().unwrap_or_default();
        let location = Location {
            url: format!("{}://{}/{prefix}{file}", C::SCHEME, config.container()?),
            prefix,
            file: config.file.clone(),
        };
        let (owned, files) = (config.clone(), credential_files.clone());
        let build = move || require_secret(&owned, &files).and_then(|()| connect(&owned));
        Ok(Self {
            clients: Reloading::new(credential_files, build)?,
            location,
            has_leading_slash: config.prefix.starts_with('/'),
        })
    }

    /// Fails if there are backups whose keys begin with the prefix's slash, as etcd-backup-restore writes them.
    /// `object_store` can't read such keys, and a cluster must not start empty beside its backups.
    async fn check_keys_with_slash(&self, client: &C) -> Result<()> {
        let Location { url, prefix, file } = &self.location;
        let with_slash = Location {
            url: url.clone(),
            prefix: format!("/{prefix}"),
            file: file.clone(),
        };
        match client.list(&with_slash, &Paths::all()).await {
            Ok(objects) if !objects.is_empty() => {
                let detail = format!(
                    "the object names of the backups begin with a slash, which Druid doesn't support: move the \
                     objects from \"/{prefix}\" to \"{prefix}\""
                );
                Err(Error::new(
                    ErrorKind::InvalidConfig,
                    self.location.action("list"),
                    detail,
                ))
            }
            Err(error) if error.is_retryable() => Err(error),
            // Stores that can't have such keys refuse the request.
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl<C: BucketClient> ObjectStore for BucketStore<C> {
    fn location(&self) -> &str {
        &self.location.url
    }

    fn check_credentials(&self) -> Result<()> {
        self.clients.check()
    }

    async fn list_paths(&self, paths: &Paths) -> Result<Vec<ListedObject>> {
        let client = self.clients.get()?;
        // A plain file has a path that is made up.
        let keys = match self.location.file {
            Some(_) => Paths::all(),
            None => paths.below(&self.location.prefix),
        };
        let objects = client
            .list(&self.location, &keys)
            .await
            .map_err(Error::for_bucket)?;
        if objects.is_empty() && self.has_leading_slash && paths.contains("v1/") {
            self.check_keys_with_slash(&client).await?;
        }
        let Some(file) = &self.location.file else {
            return Ok(objects);
        };
        let found = objects.into_iter().filter(|listed| listed.path == *file);
        Ok(found.map(|listed| ListedObject::of_file(listed.object)).collect())
    }

    async fn put(&self, path: &str, body: Body) -> Result<Object> {
        let client = self.clients.get()?;
        let context = UploadContext::new(format!("{}{path}", self.location.prefix), &body);
        upload(client.as_ref(), self, &context, body).await
    }

    async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        self.clients.get()?.get(object, range).await
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        let client = self.clients.get()?;
        match client.delete(object).await {
            // Most stores have no code of its own for a locked object.
            Err(error)
                if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::Other)
                    && client.is_locked(object).await =>
            {
                let action = format!("delete {}", object.key);
                Err(Error::new(
                    ErrorKind::Locked,
                    action,
                    "a retention period or a legal hold protects it",
                )
                .with_source(error))
            }
            deleted => deleted,
        }
    }

    async fn delete_batch(&self, objects: &[&Object]) -> Result<HashSet<String>> {
        self.clients.get()?.delete_batch(&self.location, objects).await
    }

    async fn immutability(&self) -> Result<Immutability> {
        let client = self.clients.get()?;
        client.immutability(&self.location).await
    }

    async fn abort_stale_uploads(&self, started_before: Timestamp) -> Result<u64> {
        let client = self.clients.get()?;
        client.abort_stale_uploads(&self.location, started_before).await
    }
}
