//! An object store in a bucket of any provider.

use std::{ops::Range, path::PathBuf};

use async_trait::async_trait;
use jiff::Timestamp;

use crate::{
    body::Body,
    bucket_client::{BucketClient, Location, UploadContext},
    config::StoreConfig,
    error::Result,
    reload::Reloading,
    store::{ByteStream, Immutability, ListedObject, Object, ObjectStore},
    upload::upload,
};

#[derive(Debug)]
pub(crate) struct BucketStore<C> {
    clients: Reloading<C>,
    location: Location,
}

impl<C: BucketClient> BucketStore<C> {
    /// `connect` makes a client from the credentials. It is called again when `credential_files` change.
    pub(crate) fn open(
        config: &StoreConfig,
        credential_files: Vec<PathBuf>,
        connect: fn(&StoreConfig) -> Result<C>,
    ) -> Result<Self> {
        let prefix = config.key_prefix()?;
        let location = Location {
            url: format!("{}://{}/{prefix}", C::SCHEME, config.container()?),
            prefix,
        };
        let owned = config.clone();
        Ok(Self {
            clients: Reloading::new(credential_files, move || connect(&owned))?,
            location,
        })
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

    async fn list(&self) -> Result<Vec<ListedObject>> {
        let client = self.clients.get()?;
        client.list(&self.location).await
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
        client.delete(object).await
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
