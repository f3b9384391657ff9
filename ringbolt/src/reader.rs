//! The stream of a log's records. It decodes pages on its caller's thread, while the shard reads the next one.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use engine::log::{ReadError, ReaderId};
use futures_lite::Stream;

use crate::answer::{Answer, OnDrop};
use crate::error::{Cause, Error, ErrorKind, Result};
use crate::link::Link;
use crate::shard::{Cursor, Page, Position, Query};
use crate::stored::{StoredRecord, decode};

/// The usual bytes of a page. With the margins of its read it fits a huge page.
const PAGE_BYTES: usize = 1_792 << 10;
/// A read with a limit expects so many bytes for each record at first. Its further pages grow fourfold.
const GUESSED_RECORD_BYTES: usize = 2 << 10;

/// The records of [`Log::scan`](crate::Log::scan) or [`Log::follow`](crate::Log::follow), in order.
///
/// It is a [`Stream`], and [`Reader::next`] needs no trait. On a plain thread, [`Reader::blocking`] makes it an iterator.
/// It ends after an error. That is [`ErrorKind::OutOfRange`] if its next record has been deleted: no record is skipped unnoticed.
#[must_use]
pub struct Reader {
    link: Link,
    cursor: Arc<Cursor>,
    /// The place of the next record that the caller gets.
    position: Position,
    /// The offset at which it ends. A scan learns that from its first page.
    end: Option<u64>,
    is_following: bool,
    /// The records that it may still give. It asks for no page beyond them.
    limit: usize,
    page_bytes: usize,
    records: VecDeque<StoredRecord>,
    /// The query for the page behind those records.
    next_page: Option<Answer<Page>>,
}

impl Reader {
    pub(crate) fn scan(link: Link, from: Position) -> Reader {
        Reader::new(link, from, None, usize::MAX)
    }

    pub(crate) fn follow(link: Link, from: Position) -> Reader {
        Reader::new(link, from, Some(u64::MAX), usize::MAX)
    }

    pub(crate) async fn collect_up_to(
        link: Link,
        from: Position,
        limit: usize,
    ) -> Result<Vec<StoredRecord>> {
        let (mut reader, mut records) = (Reader::new(link, from, None, limit), Vec::new());
        while let Some(record) = reader.next().await {
            records.push(record?);
        }
        Ok(records)
    }

    fn new(link: Link, position: Position, end: Option<u64>, limit: usize) -> Reader {
        static STREAMS: AtomicU64 = AtomicU64::new(1);
        // Reads with a limit share an id, because each is likely to go on where the last one has ended.
        let id = if limit == usize::MAX { STREAMS.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let mut reader = Reader {
            link,
            cursor: Arc::new(Cursor::new(ReaderId(id))),
            position,
            end,
            is_following: end.is_some(),
            limit,
            page_bytes: limit.saturating_mul(GUESSED_RECORD_BYTES).min(PAGE_BYTES),
            records: VecDeque::new(),
            next_page: None,
        };
        reader.ask(position);
        reader
    }

    /// The next record, or `None` at the end. Dropping this future loses no record.
    #[expect(clippy::should_implement_trait, reason = "streams have a method of this name")]
    pub fn next(&mut self) -> impl Future<Output = Option<Result<StoredRecord>>> + Send + '_ {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx))
    }

    /// An iterator that blocks the calling thread until it has the next record.
    pub fn blocking(self) -> impl Iterator<Item = Result<StoredRecord>> + Send {
        futures_lite::stream::block_on(self)
    }

    fn ask(&mut self, from: Position) {
        let query =
            Query { cursor: self.cursor.clone(), from, end: self.end, bytes_max: self.page_bytes };
        self.page_bytes = (self.page_bytes * 4).min(PAGE_BYTES);
        self.next_page = Some(self.link.send(OnDrop::Cancel, async |log| log.read(query).await));
    }

    fn on_page(&mut self, page: Page) -> Result<()> {
        (self.position, self.end) = (Position::Offset(page.from), Some(page.end));
        let has_more = page.next < page.end;
        if has_more && self.limit.saturating_sub(self.records.len()) as u64 > page.next - page.from
        {
            self.ask(Position::Offset(page.next));
        }
        for slice in &page.slices {
            let decoded = decode(slice, &(page.from..page.end), &mut self.records);
            decoded.map_err(|fault| ReadError::from(fault).at(&self.link.id.dir))?;
        }
        // Compaction may have left fewer records than offsets.
        if has_more && self.next_page.is_none() && self.records.len() < self.limit {
            self.ask(Position::Offset(page.next));
        }
        Ok(())
    }

    /// Forgets what it has read ahead, and reads it again unless the caller has got a removed record.
    fn on_truncation(&mut self, offset: u64) -> Result<()> {
        if matches!(self.position, Position::Offset(next) if next > offset) {
            let cause =
                format!("the log was truncated at offset {offset}, which this reader has passed");
            return Err(Error::new(ErrorKind::Truncated { offset }, &self.link.id.dir, cause));
        }
        self.records.clear();
        if !self.is_following {
            self.end = self.end.map(|end| end.min(offset));
        }
        self.ask(self.position);
        Ok(())
    }

    fn poll_record(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<StoredRecord>>> {
        let mut answer = None;
        loop {
            if self.limit == 0 && self.end.is_some() {
                return Poll::Ready(Ok(None));
            } else if let Some(offset) = self.cursor.take_truncation() {
                answer = None;
                self.on_truncation(offset)?;
            } else if let Some(page) = answer.take() {
                self.on_page(self.link.threads.result(page)?)?;
            } else if let Some(record) = self.records.pop_front() {
                (self.position, self.limit) =
                    (Position::Offset(record.offset() + 1), self.limit - 1);
                return Poll::Ready(Ok(Some(record)));
            } else if let Some(next_page) = &mut self.next_page {
                answer = Some(ready!(Pin::new(next_page).poll(cx)));
                self.next_page = None;
            } else {
                return Poll::Ready(Ok(None));
            }
        }
    }
}

impl Stream for Reader {
    type Item = Result<StoredRecord>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.poll_record(cx)).transpose();
        if !matches!(next, Some(Ok(_))) {
            (self.limit, self.end, self.next_page) = (0, Some(0), None);
            self.records.clear();
        }
        Poll::Ready(next)
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reader { link, position, .. } = self;
        f.debug_struct("Reader")
            .field("log", &link.id.name)
            .field("position", position)
            .finish_non_exhaustive()
    }
}
