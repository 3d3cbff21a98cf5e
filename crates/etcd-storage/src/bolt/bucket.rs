//! The buckets at the top level of a database. etcd nests none.

use super::{
    Cursor, Db, Error,
    format::{BUCKET, BucketHeader},
};

/// A bucket at the top level.
#[derive(Clone, Debug)]
pub struct Bucket {
    name: Vec<u8>,
    header: BucketHeader,
    /// The leaf page that takes the place of a tree, when the bucket is inline.
    inline_page: Vec<u8>,
}

impl Db {
    /// The buckets, in the order of their names.
    pub fn buckets(&self) -> Result<Vec<Bucket>, Error> {
        let mut cursor = self.root_cursor();
        let mut buckets = Vec::new();
        while let Some(entry) = cursor.next_entry()? {
            let page = self.meta().root.root;
            if !entry.is_bucket {
                return Err(Error::Page {
                    page,
                    what: "contains a plain key where only buckets are allowed",
                });
            }
            buckets.push(Bucket::read(entry.key, entry.value, page)?);
        }
        Ok(buckets)
    }

    /// The bucket of that name, if there is one.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        Ok(self.buckets()?.into_iter().find(|bucket| bucket.name == name))
    }

    pub(super) fn root_cursor(&self) -> Cursor<'_> {
        Cursor::new(self, self.meta().root.root, &[])
    }
}

impl Bucket {
    /// Reads a bucket from its entry, which is in `page`.
    pub(super) fn read(name: &[u8], value: &[u8], page: u64) -> Result<Self, Error> {
        let header = BucketHeader::read(value).ok_or(Error::Page {
            page,
            what: "contains a bucket without a header",
        })?;
        let inline_page = if header.root == 0 {
            value[BUCKET..].to_vec()
        } else {
            Vec::new()
        };
        Ok(Self {
            name: name.to_vec(),
            header,
            inline_page,
        })
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The bucket's counter (bbolt's `NextSequence`), which etcd doesn't use.
    pub fn sequence(&self) -> u64 {
        self.header.sequence
    }

    /// Reads the bucket in the order of its keys.
    pub fn cursor<'a>(&'a self, db: &'a Db) -> Cursor<'a> {
        Cursor::new(db, self.header.root, &self.inline_page)
    }

    /// The last key of the bucket. Reads only the pages on the path to it.
    pub fn last_key(&self, db: &Db) -> Result<Option<Vec<u8>>, Error> {
        self.cursor(db).last_key()
    }

    /// The value of `key`, if there is one. Reads the bucket up to that key, so it is meant for small
    /// buckets.
    pub fn get(&self, db: &Db, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut cursor = self.cursor(db);
        while let Some(entry) = cursor.next_entry()? {
            if entry.key == key {
                return Ok(Some(entry.value.to_vec()));
            }
        }
        Ok(None)
    }

    /// The bucket's value in the root bucket.
    pub(crate) fn to_value(&self) -> Vec<u8> {
        [&self.header.bytes()[..], &self.inline_page].concat()
    }

    /// Number of the root page; 0 when the bucket is inline.
    pub(crate) fn root_page(&self) -> u64 {
        self.header.root
    }
}
