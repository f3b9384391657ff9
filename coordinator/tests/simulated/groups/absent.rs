//! Classic groups whose members are all static, and all away.

use coordinator::group::request::{Join, Leaver};
use coordinator::group::{GroupConfig, Groups};
use coordinator::machine::Machine;

use super::alone::{Alone, fixed};

#[test]
fn an_abandoned_group_sets_no_timer_but_those_of_its_sessions() {
    let mut g = Alone::new(GroupConfig::default());
    let patient = |instance| Join { session_ms: 1_800_000, rebalance_ms: 5_000, ..fixed(instance) };
    let joins = ["a", "b", "c"].map(|instance| g.join(patient(instance)));
    g.pass_ms(5_000);
    let members = joins.map(|join| g.joined(join).expect("the first generation").member);
    for member in &members {
        g.sync(member, 1, &[]);
    }
    g.leave(vec![Leaver { member: members[2].clone(), ..Default::default() }]);
    g.pass_ms(20_000);
    assert_eq!(g.state(), "PreparingRebalance");
    let next = Groups::deadline(&g.volatile).expect("the sessions end");
    assert!(next.since(g.now).as_secs() > 10, "{:?}", next.since(g.now));

    // Its rebalance timeout is the clients' default, and as long as a new member may wait.
    let new = g.join(Join { rebalance_ms: 300_000, ..patient("d") });
    g.pass_ms(1_000);
    assert_eq!(g.joined(new).expect("its round is over").generation.expect("it is in").id, 2);
}
