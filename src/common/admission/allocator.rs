//! Decides which account receives a shared resource. This module has no I/O and no clock.
//!
//! A granted resource cannot be taken back, so an account must leave room for those that arrive
//! later. Its limit is a multiple of what is still free (Choudhury and Hahne, "Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches", 1998).

use std::collections::BTreeMap;
use std::sync::Arc;

use admin_types::tenants::CallerClass;

/// The owner that a request is charged to. The default is that of an unidentified caller.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// The kind of caller. The links of a user thus have an account of their own.
    pub class: CallerClass,
    /// The parent user, or for an anonymous caller the user that the bucket is charged to. It is
    /// empty for root, and if there is no such user.
    pub user: Arc<str>,
}

/// The size of a resource.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) capacity: usize,
    /// The part that only administrators may use.
    reserve: usize,
    /// The most that an account other than an administrator's may hold.
    account_max: usize,
    /// An account may hold this many times what it leaves free.
    held_per_free: usize,
    /// Public callers leave the unreserved capacity divided by this to users.
    user_reserve_divisor: usize,
}

impl Budget {
    /// Creates a budget that reserves a sixteenth for administrators. Public callers get half of the
    /// rest, and a lone account three quarters of what its class gets.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            reserve: capacity / 16,
            account_max: usize::MAX,
            held_per_free: 3,
            user_reserve_divisor: 2,
        }
    }

    /// Raises both fractions to 15/16, for a resource that one audience needs nearly all of.
    pub(crate) fn with_wide_shares(self) -> Self {
        Self {
            held_per_free: 15,
            user_reserve_divisor: 16,
            ..self
        }
    }

    /// Returns how much an account may hold if it leaves this much free.
    fn share_for(&self, free: usize) -> usize {
        self.held_per_free.saturating_mul(free + 1)
    }

    pub(crate) fn with_reserve(self, reserve: usize) -> Self {
        Self { reserve, ..self }
    }

    pub(crate) fn with_account_max(self, account_max: usize) -> Self {
        Self {
            account_max,
            ..self
        }
    }

    /// Returns what this class and all later ones may hold together.
    pub(crate) fn capacity_from(&self, class: CallerClass) -> usize {
        let unreserved = self.capacity - self.reserve;
        match class {
            CallerClass::Administrator => self.capacity,
            CallerClass::User => unreserved,
            CallerClass::Link | CallerClass::Anonymous => {
                unreserved - unreserved / self.user_reserve_divisor
            }
        }
    }
}

/// What each account holds of one resource, and the waiters `W` in its queue.
#[derive(Debug)]
pub(crate) struct Allocator<W> {
    pub(crate) budget: Budget,
    used_by_class: [usize; CallerClass::ALL.len()],
    /// No value is zero.
    held: BTreeMap<Account, usize>,
    /// The amount and the waiter, by account and ticket. No queue is empty.
    queues: BTreeMap<Account, BTreeMap<u64, (usize, W)>>,
    last_ticket: u64,
}

impl<W> Allocator<W> {
    pub(crate) fn new(budget: Budget) -> Self {
        Self {
            budget,
            used_by_class: Default::default(),
            held: BTreeMap::new(),
            queues: BTreeMap::new(),
            last_ticket: 0,
        }
    }

    /// Returns what this class and all later ones hold.
    pub(crate) fn used_from(&self, class: CallerClass) -> usize {
        self.used_by_class[class as usize..].iter().sum()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queues.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn waiting_accounts(&self) -> impl Iterator<Item = &Account> {
        self.queues.keys()
    }

    /// Charges `amount` if the account may have it now.
    pub(crate) fn try_take(&mut self, account: &Account, amount: usize) -> bool {
        let is_allowed = self.allows(account, amount, self.has_starved_waiter(account.class));
        if is_allowed {
            self.charge(account, amount);
        }
        is_allowed
    }

    pub(crate) fn release(&mut self, account: &Account, amount: usize) {
        self.used_by_class[account.class as usize] -= amount;
        match self.held.get_mut(account) {
            Some(held) if *held > amount => *held -= amount,
            _ => drop(self.held.remove(account)),
        }
    }

    /// Adds a waiter, and returns its ticket.
    pub(crate) fn enqueue(&mut self, account: &Account, amount: usize, waiter: W) -> u64 {
        self.last_ticket += 1;
        let queue = self.queues.entry(account.clone()).or_default();
        queue.insert(self.last_ticket, (amount, waiter));
        self.last_ticket
    }

    /// Removes a waiter. Returns `None` if it has been granted its amount.
    pub(crate) fn dequeue(&mut self, account: &Account, ticket: u64) -> Option<W> {
        let queue = self.queues.get_mut(account)?;
        let (_, waiter) = queue.remove(&ticket)?;
        if queue.is_empty() {
            self.queues.remove(account);
        }
        Some(waiter)
    }

    /// Charges and returns the first waiter of the account that holds the least, if any may proceed.
    pub(crate) fn grant_next(&mut self) -> Option<W> {
        let starved = CallerClass::ALL.map(|class| self.has_starved_waiter(class));
        let candidates = self.queues.iter().filter_map(|(account, queue)| {
            let (&ticket, &(amount, _)) = queue.first_key_value()?;
            self.allows(account, amount, starved[account.class as usize])
                .then_some((account, ticket, amount))
        });
        let (account, ticket, amount) = candidates
            .min_by_key(|(account, ticket, _)| (self.held(account), account.class, *ticket))?;
        let account = account.clone();
        self.charge(&account, amount);
        self.dequeue(&account, ticket)
    }

    /// Returns whether a slow client of `holder` should be disconnected for a request of `waiter`.
    pub(crate) fn may_displace(&self, waiter: &Account, holder: &Account) -> bool {
        let is_outranked = waiter.class.is_public() && !holder.class.is_public();
        let has_maximum = self.held(waiter) >= self.budget.account_max;
        waiter == holder
            || (!is_outranked && !has_maximum && self.claimed(waiter) < self.held(holder))
    }

    fn held(&self, account: &Account) -> usize {
        self.held.get(account).copied().unwrap_or(0)
    }

    /// Returns what the account's user holds in the class `first` and all later ones.
    fn held_by_user(&self, account: &Account, first: CallerClass) -> usize {
        if account.user.is_empty() {
            return self.held(account);
        }
        let held = |&class| {
            self.held(&Account {
                class,
                user: Arc::clone(&account.user),
            })
        };
        CallerClass::ALL[first as usize..].iter().map(held).sum()
    }

    /// Returns what counts against an account's share. A user can act as a public caller, so their
    /// use counts against those accounts. The reverse would let a link lock out its owner.
    fn claimed(&self, account: &Account) -> usize {
        if account.class.is_public() {
            self.held_by_user(account, CallerClass::User)
        } else {
            self.held(account)
        }
    }

    fn free_for(&self, class: CallerClass) -> usize {
        let enclosing = CallerClass::ALL[..=class as usize].iter();
        let free = enclosing.map(|&class| {
            self.budget
                .capacity_from(class)
                .saturating_sub(self.used_from(class))
        });
        free.min().unwrap_or(0)
    }

    /// Returns whether an account of this class waits and holds nothing. The others then get no
    /// more, because small requests could otherwise overtake a large one for ever.
    fn has_starved_waiter(&self, class: CallerClass) -> bool {
        self.waiting_accounts()
            .any(|account| account.class == class && self.claimed(account) == 0)
    }

    fn allows(&self, account: &Account, amount: usize, has_starved_waiter: bool) -> bool {
        let Some(left) = self.free_for(account.class).checked_sub(amount) else {
            return false;
        };
        let share_for = |free| self.budget.share_for(free);
        let held = self.held(account);
        if held == 0 {
            // A first request may exceed the share, but only once for each user.
            let leaves_room = if account.class.is_public() {
                amount <= left
            } else {
                amount <= share_for(left)
            };
            return leaves_room
                || account.class == CallerClass::Administrator
                || self.held_by_user(account, CallerClass::User) == 0;
        }
        let is_within_share = match account.class {
            CallerClass::Administrator => {
                // An administrator may take everything, but must leave room once a tenant waits.
                let last_class = self.queues.last_key_value().map(|(waiter, _)| waiter.class);
                let has_waiting_tenant = last_class > Some(CallerClass::Administrator);
                return !has_starved_waiter
                    && (!has_waiting_tenant || held + amount <= share_for(left));
            }
            CallerClass::User => held + amount <= share_for(left),
            CallerClass::Link | CallerClass::Anonymous => [CallerClass::User, CallerClass::Link]
                .into_iter()
                .all(|first| {
                    self.held_by_user(account, first) + amount
                        <= share_for(self.free_for(first) - amount)
                }),
        };
        is_within_share && held + amount <= self.budget.account_max && !has_starved_waiter
    }

    fn charge(&mut self, account: &Account, amount: usize) {
        self.used_by_class[account.class as usize] += amount;
        *self.held.entry(account.clone()).or_default() += amount;
    }
}

#[cfg(test)]
mod tests {
    use CallerClass::{Administrator, Anonymous, Link, User};
    use proptest::prelude::*;

    use super::*;

    fn account(class: CallerClass, user: &str) -> Account {
        Account {
            class,
            user: user.into(),
        }
    }

    fn take_all<W>(allocator: &mut Allocator<W>, account: &Account) -> usize {
        (0..).take_while(|_| allocator.try_take(account, 1)).count()
    }

    #[test]
    fn each_user_leaves_room_for_the_next_and_for_administrators() {
        let mut allocator = Allocator::<()>::new(Budget::new(512));
        let taken = ["a", "b", "c", "d", "e", "f"]
            .map(|user| take_all(&mut allocator, &account(User, user)));
        assert_eq!(taken, [360, 90, 23, 6, 1, 0]);
        assert_eq!(take_all(&mut allocator, &account(Administrator, "")), 32);
    }

    #[test]
    fn links_leave_room_for_other_public_callers_and_half_for_users() {
        let mut allocator = Allocator::<()>::new(Budget::new(512));
        let callers = [(Link, "a"), (Anonymous, ""), (Link, "b"), (User, "a")];
        let taken = callers.map(|(class, user)| take_all(&mut allocator, &account(class, user)));
        assert_eq!(taken, [180, 45, 12, 183]);
    }

    #[test]
    fn a_user_and_their_public_callers_together_leave_room_for_another_user() {
        for (capacity, free_min) in [(16, 1), (512, 30)] {
            for order in [
                [User, Link, Anonymous],
                [Link, User, Anonymous],
                [Anonymous, Link, User],
            ] {
                for largest in [1, capacity / 8] {
                    let mut allocator = Allocator::<()>::new(Budget::new(capacity));
                    for eve in order.map(|class| account(class, "eve")) {
                        for amount in (1..=largest).rev() {
                            while allocator.try_take(&eve, amount) {}
                        }
                    }
                    assert!(
                        allocator.try_take(&account(User, "ann"), free_min),
                        "{allocator:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn backlogged_accounts_converge_to_equal_shares() {
        for class in [User, Administrator] {
            let mut allocator = Allocator::new(Budget::new(64));
            let accounts = [account(class, "early"), account(User, "late")];
            for account in &accounts {
                take_all(&mut allocator, account);
                for _ in 0..100 {
                    allocator.enqueue(account, 1, ());
                }
            }
            for _ in 0..64 {
                allocator.release(&accounts[0], 1);
                while allocator.grant_next().is_some() {}
            }
            assert!(
                allocator.held(&accounts[1]) >= 25,
                "{class:?}: {:?}",
                allocator.held
            );
        }
    }

    #[test]
    fn small_requests_do_not_starve_a_large_one() {
        let mut allocator = Allocator::new(Budget::new(12));
        let [small, large] = ["small", "large"].map(|user| account(User, user));
        assert_eq!(take_all(&mut allocator, &small), 9);
        allocator.enqueue(&large, 8, ());
        for _ in 0..5 {
            assert_eq!(allocator.grant_next(), None);
            allocator.release(&small, 1);
            assert!(!allocator.try_take(&small, 1));
        }
        assert_eq!(allocator.grant_next(), Some(()));
    }

    #[test]
    fn a_flood_displaces_only_its_own_slow_clients() {
        let mut allocator = Allocator::<()>::new(Budget::new(16));
        let [eve, ann] = ["eve", "ann"].map(|user| account(User, user));
        assert!(allocator.try_take(&ann, 2));
        take_all(&mut allocator, &eve);
        assert!(allocator.may_displace(&eve, &eve) && allocator.may_displace(&ann, &eve));
        assert!(!allocator.may_displace(&eve, &ann));
        assert!(!allocator.may_displace(&account(Link, "eve"), &ann));
    }

    proptest! {
        #[test]
        fn classes_stay_within_their_capacity_and_every_waiter_is_served(
            requests in prop::collection::vec((0..4_usize, "[ab]", 1..8_usize), 0..60),
            order: prop::sample::Index,
        ) {
            let mut allocator = Allocator::new(Budget::new(32));
            let mut granted = Vec::new();
            for (class, user, amount) in requests {
                let account = account(CallerClass::ALL[class], &user);
                if allocator.try_take(&account, amount) {
                    granted.push((account, amount));
                } else {
                    allocator.enqueue(&account, amount, (account.clone(), amount));
                }
            }
            while !granted.is_empty() {
                for (class, capacity) in [(Administrator, 32), (User, 30), (Link, 15)] {
                    prop_assert!(allocator.used_from(class) <= capacity);
                }
                let (account, amount) = granted.remove(order.index(granted.len()));
                allocator.release(&account, amount);
                granted.extend(std::iter::from_fn(|| allocator.grant_next()));
            }
            prop_assert!(allocator.queues.is_empty() && allocator.held.is_empty());
        }
    }
}
