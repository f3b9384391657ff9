//! The replica orders from before a drain. They wait in a dynamic setting of the drained broker, so that any machine can
//! undo the drain.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::admin::{Admin, Alter, Resource, Result, only};
use coordinator::cluster::DRAINED_ORDERS;
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use serde::{Deserialize, Serialize};
use wire::ErrorCode;

use super::layout::{Layout, Partition};
use super::plan::Plan;

/// Most bytes of the JSON in one setting: a hundred times what 32 KB of real orders expand to.
const TEXT_BYTES_MAX: u64 = 32 << 20;

/// The brokers of each partition, by topic and index. A partition without an order has none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Orders(BTreeMap<String, Vec<Vec<i32>>>);

impl Orders {
    /// The orders of the partitions on broker `id`. Those that `earlier` drains have changed are taken from there.
    pub(crate) fn before_drain(layout: &Layout, id: i32, earlier: &[Orders]) -> Orders {
        let mut orders = Orders::default();
        for it in layout.partitions.iter().filter(|it| it.on(id).is_some()) {
            let Ok(index) = usize::try_from(it.index) else { continue };
            let all = orders.0.entry(it.topic.clone()).or_default();
            all.resize(index + 1, Vec::new());
            let first = earlier.iter().find_map(|earlier| earlier.of(it));
            all[index] = first.map_or_else(|| it.brokers(), <[i32]>::to_vec);
        }
        orders
    }

    /// The order of a partition, unless it has other brokers by now.
    fn of(&self, it: &Partition) -> Option<&[i32]> {
        let order = self.0.get(&it.topic)?.get(usize::try_from(it.index).ok()?)?;
        let is_same = order.len() == it.replicas.len()
            && it.replicas.iter().all(|one| order.contains(&one.broker));
        is_same.then_some(order)
    }

    /// Plans to bring them back, once broker `id` is no longer drained. Other drained brokers stay last.
    pub(crate) fn plan_undo(&self, mut layout: Layout, id: i32) -> Plan {
        layout.brokers.entry(id).and_modify(|broker| broker.is_cordoned = false);
        let mut plan = Plan::new(layout);
        let before = &plan.before;
        let is_drained = |id: i32| before.brokers.get(&id).is_some_and(|it| it.is_cordoned);
        for it in plan.after.partitions.iter_mut().filter(|it| !it.is_moving) {
            let Some(order) = self.of(it) else { continue };
            let rank = |id: i32| (is_drained(id), order.iter().position(|one| *one == id));
            it.replicas.sort_by_key(|one| rank(one.broker));
            let first = it.replicas[0].broker;
            if it.leader.is_some() && it.isr.contains(&first) && before.is_open(first) {
                it.leader = Some(first);
            }
        }
        plan
    }

    pub(super) fn encode(&self) -> String {
        let mut packed = DeflateEncoder::new(Vec::new(), Compression::best());
        let text = serde_json::to_vec(self).expect("its keys are strings");
        let packed = packed.write_all(&text).and_then(|()| packed.finish());
        BASE64_STANDARD.encode(packed.expect("memory takes every write"))
    }

    pub(super) fn decode(value: &str) -> Option<Orders> {
        let (packed, mut text) = (BASE64_STANDARD.decode(value).ok()?, Vec::new());
        DeflateDecoder::new(&packed[..]).take(TEXT_BYTES_MAX).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// The orders that broker `id` keeps, if any.
    pub(crate) fn load(admin: &mut Admin, id: i32) -> Result<Option<Orders>> {
        let configs = only(admin.configs_of(&[Resource::Broker(id)], Some(&[DRAINED_ORDERS]))?)?;
        Ok(configs.first().and_then(|it| Orders::decode(it.value.as_ref()?)))
    }

    /// Whether broker `id` knows the setting, which came with its byte counts. Kafka would store it, and never show it.
    pub(crate) fn can_keep(admin: &mut Admin, id: i32) -> Result<bool> {
        match admin.client_bytes(id) {
            Err(error) if error.code() == Some(ErrorCode::UnsupportedVersion) => Ok(false),
            counts => counts.map(|it| it.is_some()),
        }
    }

    /// Has broker `id` keep the present orders.
    pub(crate) fn save(admin: &mut Admin, layout: &Layout, id: i32) -> Result<()> {
        let drained = layout.brokers.iter().filter(|(_, broker)| broker.is_cordoned);
        let earlier = drained
            .filter(|it| *it.0 != id)
            .filter_map(|(id, _)| Orders::load(admin, *id).transpose());
        let earlier = earlier.collect::<Result<Vec<_>>>()?;
        let value = Orders::before_drain(layout, id, &earlier).encode();
        admin.alter_configs(&Resource::Broker(id), &[(DRAINED_ORDERS, Alter::Set(&value))])
    }

    /// Has broker `id` forget them.
    pub(crate) fn forget(admin: &mut Admin, id: i32) -> Result<()> {
        admin.alter_configs(&Resource::Broker(id), &[(DRAINED_ORDERS, Alter::Delete)])
    }
}
