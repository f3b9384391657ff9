//! The sticky assignor: equal numbers of tasks, each as near to its state as that allows.
//!
//! Stateful tasks are balanced first, so that they spread evenly too. Subtopologies differ in their work, so the
//! members take turns at the tasks of each one, and give up tasks of each alike. Each standby is on another process.

use std::collections::{BTreeMap, BTreeSet};

use super::topology::Plan;
use super::{Task, Tasks};

/// Kafka's name of the assignor.
pub const NAME: &str = "sticky";

/// A member, as the assignor sees it.
pub struct Candidate<'a> {
    /// Its process, whose members share the local state.
    pub process: &'a str,
    /// Its tasks so far.
    pub previous: Tasks,
    /// Other tasks of which its process has local state.
    pub local: Vec<&'a Task>,
}

impl<'a> Candidate<'a> {
    /// A member of `process` that had these tasks.
    pub fn new(process: &'a str, previous: Tasks) -> Candidate<'a> {
        Candidate { process, previous, local: Vec::new() }
    }
}

/// The tasks of each of `members`, in their order.
pub fn assign(plan: &Plan, standbys: usize, members: &[Candidate<'_>]) -> Vec<Tasks> {
    if members.is_empty() {
        return Vec::new();
    }
    let tasks_of = |is_stateful: bool| {
        let of_kind = plan.tasks.iter().filter(|(_, it)| it.1 == is_stateful);
        Vec::from_iter(of_kind.flat_map(|(id, it)| (0..it.0).map(|at| Task::new(id.clone(), at))))
    };
    let (mut state, stateful) = (State::new(members), tasks_of(true));
    let owners = state.place_active(&stateful);
    state.place_active(&tasks_of(false));
    state.place_standbys(&stateful, &owners, standbys.min(state.processes.len() - 1));
    state.assigned
}

struct State<'a> {
    assigned: Vec<Tasks>,
    /// The members of each process, and the process of each member with its rank there.
    processes: Vec<Vec<usize>>,
    places: Vec<(usize, usize)>,
    /// The previous owner of each task.
    owners: BTreeMap<&'a Task, usize>,
    /// The other members with its state: standbys first.
    copies: BTreeMap<&'a Task, Vec<usize>>,
}

impl<'a> State<'a> {
    fn new(members: &'a [Candidate<'_>]) -> State<'a> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        let (mut owners, mut copies) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for (at, member) in members.iter().enumerate() {
            by_name.entry(member.process).or_default().push(at);
            owners.extend(member.previous.active.iter().map(|task| (task, at)));
            member
                .previous
                .standby
                .iter()
                .for_each(|task| copies.entry(task).or_default().push(at));
        }
        for (at, member) in members.iter().enumerate() {
            member.local.iter().for_each(|task| copies.entry(*task).or_default().push(at));
        }
        let (processes, mut places) =
            (Vec::from_iter(by_name.into_values()), vec![(0, 0); members.len()]);
        for (process, all) in processes.iter().enumerate() {
            all.iter().enumerate().for_each(|(rank, at)| places[*at] = (process, rank));
        }
        State { assigned: vec![Tasks::default(); members.len()], processes, places, owners, copies }
    }

    /// The positions of `tasks`, in the order in which their owners keep them. Each beginning of that order has about
    /// the same part of an owner's tasks of every subtopology.
    fn keeping_order(&self, tasks: &[Task]) -> Vec<usize> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (at, task) in tasks.iter().enumerate() {
            groups.entry((self.owners.get(task), &task.subtopology)).or_default().push(at);
        }
        let mut order = Vec::from_iter(groups.values().flat_map(|group| {
            let fraction = |rank: usize| ((2 * rank as u64 + 1) << 32) / group.len() as u64;
            group.iter().enumerate().map(move |(rank, at)| (fraction(rank), *at))
        }));
        order.sort_unstable();
        order.into_iter().map(|(_, at)| at).collect()
    }

    /// Adds these as active tasks, so that the members differ by one at most. They come one subtopology after the
    /// other. Returns the owner of each.
    fn place_active(&mut self, tasks: &[Task]) -> Vec<usize> {
        let mut loads = Vec::from_iter(self.assigned.iter().map(|it| it.active.len()));
        let total = loads.iter().sum::<usize>() + tasks.len();
        let least = total / loads.len();
        let mut extras = total % loads.len() - loads.iter().filter(|load| **load > least).count();
        let mut take = |at: &usize| {
            let is_extra = loads[*at] == least && extras > 0;
            let has_room = loads[*at] < least || is_extra;
            (extras, loads[*at]) =
                (extras - usize::from(is_extra), loads[*at] + usize::from(has_room));
            has_room
        };
        let (order, mut chosen) = (self.keeping_order(tasks), vec![None; tasks.len()]);
        for &at in &order {
            chosen[at] = self.owners.get(&tasks[at]).copied().filter(&mut take);
        }
        for &at in &order {
            let mut copies = self.copies.get(&tasks[at]).into_iter().flatten().copied();
            chosen[at] = chosen[at].or_else(|| copies.find(&mut take));
        }
        // Among equals the processes take turns.
        let entry = |at: usize, load| (load, self.places[at].1, at);
        let mut by_load =
            BTreeSet::from_iter(loads.iter().enumerate().map(|(at, load)| entry(at, *load)));
        let owners = Vec::from_iter(chosen.into_iter().map(|choice| {
            choice.unwrap_or_else(|| {
                let (load, _, at) = by_load.pop_first().expect("there is a member");
                by_load.insert(entry(at, load + 1));
                at
            })
        }));
        for (task, at) in tasks.iter().zip(&owners) {
            self.assigned[*at].active.insert(task.clone());
            assert!(self.assigned[*at].active.len() <= least + 1, "the members are balanced");
        }
        owners
    }

    /// Gives each task `count` standbys.
    fn place_standbys(&mut self, tasks: &[Task], owners: &[usize], count: usize) {
        let share = (tasks.len() * count).div_ceil(self.assigned.len());
        let mut holders = Vec::from_iter(owners.iter().map(|at| vec![self.places[*at].0]));
        for (task, holders) in tasks.iter().zip(&mut holders) {
            for &at in
                self.owners.get(task).into_iter().chain(self.copies.get(task).into_iter().flatten())
            {
                let process = self.places[at].0;
                if holders.len() <= count
                    && !holders.contains(&process)
                    && self.assigned[at].standby.len() < share
                {
                    holders.push(process);
                    self.assigned[at].standby.insert(task.clone());
                }
            }
        }
        // The rest go to the member with the fewest tasks, among the processes that lack them.
        let load = |it: &Tasks| it.active.len() + it.standby.len();
        let of_process = |all: &Vec<usize>| {
            BTreeSet::from_iter(all.iter().map(|at| (load(&self.assigned[*at]), *at)))
        };
        let mut members = Vec::from_iter(self.processes.iter().map(of_process));
        let mut best = BTreeSet::from_iter(members.iter().filter_map(|all| all.first().copied()));
        for (task, mut holders) in tasks.iter().zip(holders) {
            while holders.len() <= count {
                let is_free = |it: &&(usize, usize)| !holders.contains(&self.places[it.1].0);
                let (load, at) = *best.iter().find(is_free).expect("there are enough processes");
                let process = self.places[at].0;
                best.remove(&(load, at));
                members[process].remove(&(load, at));
                members[process].insert((load + 1, at));
                best.extend(members[process].first());
                holders.push(process);
                self.assigned[at].standby.insert(task.clone());
            }
        }
    }
}
