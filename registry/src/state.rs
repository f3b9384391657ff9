//! The replay of `_schemas`: versions and settings, and the indexes that follow from them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use serde_json::Value;

use crate::record::{self, Change, Key, Kind, RawRecord, Settings, Version};
use crate::schema::{Guid, Number, VersionKey, bytes_of};
use crate::subject::Subject;

/// The memory of a version beside its texts: its structures, and its entries in all indexes.
const VERSION_BYTES: usize = 600;

/// A version in memory.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub version: Version,
    pub guid: Guid,
    /// The digests of its canonical and its normalized text, once a parser has made them. The stored text may come from
    /// another registry's printer. `None`: it cannot be parsed.
    pub digests: OnceLock<Option<[Guid; 2]>>,
}

/// A set of pairs that finds the versions of a `K`.
#[derive(Debug)]
struct Index<K>(BTreeSet<(K, VersionKey)>);

impl<K> Default for Index<K> {
    fn default() -> Index<K> {
        Index(BTreeSet::new())
    }
}

impl<K: Ord + Clone> Index<K> {
    fn set(&mut self, of: K, key: &VersionKey, is_in: bool) {
        let pair = (of, key.clone());
        _ = if is_in { self.0.insert(pair) } else { self.0.remove(&pair) };
    }

    fn of(&self, of: K) -> impl Iterator<Item = &VersionKey> {
        let first = (of.clone(), VersionKey { version: Number::MIN, ..VersionKey::default() });
        self.0.range(first..).take_while(move |it| it.0 == of).map(|it| &it.1)
    }
}

/// All that the records up to some offset say.
#[derive(Debug, Default)]
pub(crate) struct State {
    versions: BTreeMap<VersionKey, Arc<Entry>>,
    by_id: Index<Number>,
    by_guid: Index<Guid>,
    by_reference: Index<VersionKey>,
    settings: BTreeMap<(Kind, Subject), Settings>,
    /// By context. They never fall.
    highest_ids: BTreeMap<String, Number>,
    /// The keys that other registries have spelled in their own way.
    spellings: BTreeSet<(Key, Vec<u8>)>,
    bytes: usize,
}

impl State {
    /// An empty state that gives none of this one's ids again.
    pub(crate) fn emptied(&self) -> State {
        State { highest_ids: self.highest_ids.clone(), ..State::default() }
    }

    /// Applies the record at an offset. After an error only its id counts.
    pub(crate) fn apply(&mut self, offset: i64, record: &RawRecord) -> Result<(), String> {
        let change = Change::decode(offset, record).inspect_err(|_| {
            record::claimed_id(record).inspect(|(context, id)| self.raise_highest_id(context, *id));
        })?;
        let Some(change) = change else { return Ok(()) };
        let key = change.key();
        if record.value.is_none() {
            self.spellings.remove(&(key, record.key.clone()));
        } else if key.encode() != record.key {
            self.spellings.insert((key, record.key.clone()));
        }
        match change {
            Change::Version(version) => return self.insert(version),
            Change::Settings(kind, subject, settings) => self.set(kind, subject, Some(settings)),
            Change::DeleteSubject(last) => {
                let all = Vec::from_iter(self.versions_of(&last.subject).cloned());
                for old in all.iter().filter(|it| it.version.key.version <= last.version) {
                    let mut new = Entry::clone(old);
                    new.version.deleted = true;
                    self.versions.insert(old.version.key.clone(), new.into());
                }
            }
            Change::ClearSubject(scope) => {
                let deleted = self.versions().map(|it| &it.version).filter(|it| it.deleted);
                let within = deleted.filter(|it| it.key.subject.is_within(&scope));
                Vec::from_iter(within.map(|it| it.key.clone()))
                    .iter()
                    .for_each(|it| self.remove(it));
            }
            Change::HighestId(context, id) => self.raise_highest_id(&context, id),
            Change::Tombstone(Key::Version(key)) => self.remove(&key),
            Change::Tombstone(Key::Settings(kind, subject)) => self.set(kind, subject, None),
            Change::Tombstone(_) => {}
        }
        Ok(())
    }

    fn insert(&mut self, mut version: Version) -> Result<(), String> {
        let (key, id) = (version.key.clone(), version.id);
        self.raise_highest_id(key.subject.context(), id);
        // Other registries have given an id twice. Like them, this keeps its first schema.
        if let Some(other) =
            self.with_id(key.subject.context(), id).find(|it| it.version.key != key)
        {
            if other.version.schema.text != version.schema.text {
                return Err(format!("the id {id} belongs to another schema"));
            } else if other.version.schema == version.schema {
                version.schema = other.version.schema.clone();
            }
        }
        self.remove(&key);
        let entry = Entry { guid: version.schema.guid(), version, digests: OnceLock::new() };
        self.index(&entry, true);
        self.versions.insert(key, entry.into());
        Ok(())
    }

    fn remove(&mut self, key: &VersionKey) {
        self.versions.remove(key).inspect(|entry| self.index(entry, false));
    }

    fn index(&mut self, Entry { version, guid, .. }: &Entry, is_in: bool) {
        let key = &version.key;
        self.by_id.set(version.id, key, is_in);
        self.by_guid.set(*guid, key, is_in);
        for reference in &version.schema.references {
            self.by_reference.set(reference.target(&key.subject), key, is_in);
        }
        let bytes = VERSION_BYTES + key.subject.as_str().len() + version.schema.bytes();
        self.bytes = if is_in { self.bytes + bytes } else { self.bytes - bytes };
    }

    fn set(&mut self, kind: Kind, subject: Subject, settings: Option<Settings>) {
        let bytes = |it: &Settings| subject.as_str().len() + bytes_of(&Value::Object(it.clone()));
        self.bytes += settings.as_ref().map_or(0, bytes);
        self.bytes -= self.settings.remove(&(kind, subject.clone())).as_ref().map_or(0, bytes);
        self.settings.extend(settings.map(|it| ((kind, subject), it)));
    }

    fn raise_highest_id(&mut self, context: &str, id: Number) {
        self.bytes += if self.highest_ids.contains_key(context) { 0 } else { 100 + context.len() };
        let highest = self.highest_ids.entry(context.to_owned()).or_default();
        *highest = id.max(*highest);
    }

    /// The highest id that a context has ever had; 0: none.
    pub(crate) fn highest_id(&self, context: &str) -> Number {
        self.highest_ids.get(context).copied().unwrap_or(0)
    }

    /// About how much memory it takes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// All versions, by subject and number. Like all lookups, it has the softly deleted ones too.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.versions.values()
    }

    pub(crate) fn version(&self, key: &VersionKey) -> Option<&Arc<Entry>> {
        self.versions.get(key)
    }

    pub(crate) fn versions_of(
        &self,
        subject: &Subject,
    ) -> impl DoubleEndedIterator<Item = &Arc<Entry>> + use<'_> {
        let key = |version| VersionKey { subject: subject.clone(), version };
        self.versions.range(key(Number::MIN)..=key(Number::MAX)).map(|it| it.1)
    }

    /// The versions that have an id, in any context.
    pub(crate) fn with_id_anywhere(&self, id: Number) -> impl Iterator<Item = &Arc<Entry>> {
        self.by_id.of(id).map(|key| &self.versions[key])
    }

    pub(crate) fn with_id(&self, context: &str, id: Number) -> impl Iterator<Item = &Arc<Entry>> {
        self.with_id_anywhere(id).filter(move |it| it.version.key.subject.context() == context)
    }

    pub(crate) fn with_guid(&self, guid: Guid) -> impl Iterator<Item = &Arc<Entry>> {
        self.by_guid.of(guid).map(|key| &self.versions[key])
    }

    /// The versions that import this one.
    pub(crate) fn importers(&self, key: &VersionKey) -> impl Iterator<Item = &Arc<Entry>> {
        self.by_reference.of(key.clone()).map(|key| &self.versions[key])
    }

    /// The settings that are made for exactly this subject or context.
    pub(crate) fn own_settings(&self, kind: Kind, scope: &Subject) -> Option<&Settings> {
        self.settings.get(&(kind, scope.clone()))
    }

    /// The settings in force: each from the nearest scope that has it.
    pub(crate) fn settings(&self, kind: Kind, subject: &Subject) -> Settings {
        let scopes = subject.scopes();
        let all = scopes.iter().rev().filter_map(|scope| self.own_settings(kind, scope));
        all.flatten().map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The records of a change. A tombstone is written for each spelling of its key, or the value would return after
    /// compaction.
    pub(crate) fn records(&self, change: &Change) -> Vec<RawRecord> {
        let mut records = vec![change.encode()];
        if let Change::Tombstone(key) = change {
            let others = self.spellings.range((key.clone(), Vec::new())..);
            let others = others.take_while(|it| it.0 == *key);
            records.extend(others.map(|it| RawRecord { key: it.1.clone(), value: None }));
        }
        records
    }
}
