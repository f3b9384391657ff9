//! Loads manifests and producers, and keeps the manifests that were used last.

use std::collections::BTreeMap;
use std::rc::Rc;

use coordinator::cluster::tiers::{Tier, TierMutant};
use engine::ids::{Offset, TopicPartition};
use engine::log::Prefix;
use engine::mutants::is_active;
use engine::producers::ProducerLimits;
use engine::wait::Semaphore;

use super::Archive;
use crate::bucket::{Cause, Fault};
use crate::divergence;
use crate::format::{self, PRODUCERS_MAGIC};
use crate::manifest::{Manifest, Object};
use crate::remote::{Need, damaged};

/// Manifests and pages by key. They never change.
#[derive(Default)]
pub(super) struct Manifests {
    by_key: BTreeMap<Rc<str>, (Rc<Manifest>, u64)>,
    by_use: BTreeMap<u64, Rc<str>>,
    uses: u64,
    bytes: usize,
    /// Readers of one key get it once.
    loading: BTreeMap<String, Semaphore>,
}

impl Manifests {
    fn get(&mut self, key: &str) -> Option<Rc<Manifest>> {
        let (manifest, used) = self.by_key.get_mut(key)?;
        self.uses += 1;
        let key =
            self.by_use.remove(&std::mem::replace(used, self.uses)).expect("each is in both maps");
        self.by_use.insert(self.uses, key);
        Some(manifest.clone())
    }

    fn remove(&mut self, key: &str) {
        if let Some((manifest, used)) = self.by_key.remove(key) {
            self.by_use.remove(&used);
            self.bytes -= manifest.memory_bytes();
        }
    }
}

/// A position among the objects of a manifest.
pub(super) struct Objects<'a> {
    archive: &'a Archive,
    id: TopicPartition,
    version: Offset,
    pub root: Rc<Manifest>,
    part: Rc<Manifest>,
    /// The next object is the first that ends behind this.
    pub at: Offset,
}

impl Objects<'_> {
    /// The next object, without a step.
    pub(super) async fn peek(&mut self) -> Result<Option<&Object>, Fault> {
        self.part = match self.root.pages_from(self.at).first() {
            Some(page) => self.archive.manifest(self.id, self.version, &page.key, None).await?,
            None => self.root.clone(),
        };
        Ok(self.part.objects_from(self.at).first())
    }

    pub(super) async fn next(&mut self) -> Result<Option<&Object>, Fault> {
        let from = self.at;
        self.at = self.peek().await?.map_or(from, Object::end);
        self.archive.host.maybe_yield().await;
        Ok(self.part.objects_from(from).first())
    }
}

impl From<Fault> for String {
    fn from(fault: Fault) -> String {
        fault.message
    }
}

impl Archive {
    /// The objects of a tier that end behind `from`.
    pub(super) async fn objects(
        &self,
        id: TopicPartition,
        tier: &Tier,
        from: Offset,
    ) -> Result<Objects<'_>, Fault> {
        let root = match &*tier.manifest {
            "" => Rc::default(),
            key => self.manifest(id, tier.version, key, Some(tier)).await?,
        };
        Ok(Objects { archive: self, id, version: tier.version, part: root.clone(), root, at: from })
    }

    /// A page, or the manifest of the entry `root_of`. If that is gone, a later seal may still have its objects.
    async fn manifest(
        &self,
        id: TopicPartition,
        version: Offset,
        key: &str,
        root_of: Option<&Tier>,
    ) -> Result<Rc<Manifest>, Fault> {
        if let Some(known) = self.manifests.borrow_mut().get(key) {
            return Ok(known);
        }
        let turns = self
            .manifests
            .borrow_mut()
            .loading
            .entry(key.into())
            .or_insert_with(|| Semaphore::new(1))
            .clone();
        let begun = self.host.now();
        let _turn = turns.take().await;
        let known = self.manifests.borrow_mut().get(key);
        let failed = self.remote.recent_read_fault(self.host.now().since(begun), self.host.now());
        let loaded = match (known, failed) {
            (Some(known), _) => Ok(known),
            // Otherwise each waiter would wait for a timeout of its own.
            (None, Some(fault)) => Err(fault),
            (None, None) => {
                let clock = self.clock();
                let get = async || match (self.remote.get(key, None, &clock).await, root_of) {
                    (Err(fault), Some(tier)) if fault.cause == Cause::Missing => {
                        divergence::stand_in(&self.remote, id, tier, &clock).await?.ok_or(fault)
                    }
                    (got, _) => Manifest::decode(&got?).map_err(|why| damaged(key, &why)),
                };
                let loaded = self.verified(key, get, Need::Version(id, version)).await;
                loaded.map(|it| self.keep_manifest(key, it))
            }
        };
        if !turns.has_waiters() {
            self.manifests.borrow_mut().loading.remove(key);
        }
        loaded
    }

    pub(super) fn keep_manifest(&self, key: &str, manifest: Manifest) -> Rc<Manifest> {
        let (mut all, key, manifest) =
            (self.manifests.borrow_mut(), Rc::<str>::from(key), Rc::new(manifest));
        all.remove(&key);
        all.bytes += manifest.memory_bytes();
        while all.bytes > self.sizes.manifests
            && let Some(oldest) = all.by_use.values().next().cloned()
        {
            all.remove(&oldest);
        }
        all.uses += 1;
        let used = all.uses;
        all.by_use.insert(used, key.clone());
        all.by_key.insert(key, (manifest.clone(), used));
        manifest
    }

    pub(super) fn forget_manifest(&self, key: &str) {
        self.manifests.borrow_mut().remove(key);
    }

    /// The state of a log at the frontier of its tier.
    pub(super) async fn prefix(
        &self,
        id: TopicPartition,
        tier: &Tier,
        limits: ProducerLimits,
    ) -> Result<Prefix, Fault> {
        // Behind records that were never uploaded, the producers and the epoch are unknown.
        let is_known = tier.start <= tier.end && tier.since < tier.end;
        if !is_known || tier.producers.is_empty() || is_active(TierMutant::RestartsWithoutProducers)
        {
            let epoch = tier.epochs.last().map(|last| last.0).filter(|_| is_known);
            return Ok(Prefix::new(limits, tier.frontier(), epoch));
        }
        let decode = |bytes: &[u8]| {
            let prefix = Prefix::decode(format::unwrap(PRODUCERS_MAGIC, bytes)?, limits)?;
            Some(prefix)
                .filter(|it| it.end() == tier.end)
                .ok_or_else(|| "it ends elsewhere".to_owned())
        };
        let key = &tier.producers;
        let get = async || {
            decode(&self.remote.get(key, None, &self.clock()).await?)
                .map_err(|why| damaged(key, &why))
        };
        if !tier.has_records() && get().await.is_err_and(|fault| fault.cause.is_of_object()) {
            // An operator has trimmed all uploaded records to get past a bad object.
            return Ok(Prefix::new(limits, tier.frontier(), tier.epochs.last().map(|last| last.0)));
        }
        self.verified(key, get, Need::Version(id, tier.version)).await
    }

    /// Repeats a get whose bytes may have been damaged on their way. An object that stays bad is reported under `name`, if the
    /// `need` for it lasts.
    pub(super) async fn verified<T>(
        &self,
        name: &str,
        get: impl AsyncFn() -> Result<T, Fault>,
        need: Need,
    ) -> Result<T, Fault> {
        let got = match get().await {
            Err(fault) if fault.cause == Cause::Damaged => get().await,
            got => got,
        };
        match &got {
            Ok(_) => {
                self.bad.borrow_mut().remove(name);
                self.remote.on_good_object(name);
            }
            Err(fault) if fault.cause.is_of_object() => self.report_bad_object(name, fault, need),
            Err(_) => {}
        }
        got
    }

    pub(super) fn report_bad_object(&self, name: &str, fault: &Fault, need: Need) {
        if self.lasts(need) && self.remote.on_bad_object(name, fault, need) {
            self.bad.borrow_mut().insert(name.into(), need);
        }
    }

    fn lasts(&self, need: Need) -> bool {
        let image = self.host.image();
        match need {
            Need::Version(id, version) => {
                image.cluster().tiers().get(id).is_some_and(|it| it.version == version)
            }
            Need::Below(id, end) => {
                image.cluster().tiers().get(id).is_some_and(|it| it.start < end)
            }
        }
    }

    /// Ends the reports of bad objects that no entry leads to any more.
    pub(super) fn forget_needless(&self) {
        for (name, _) in self.bad.borrow_mut().extract_if(.., |_, need| !self.lasts(*need)) {
            self.remote.on_good_object(&name);
        }
    }
}
