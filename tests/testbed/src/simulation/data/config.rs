//! Draws a simulated run in which the databases hold data.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnQuorumLoss};

use super::database::{Conduct, FILES, Harm, STORED_MODELS};
use super::other_files::{WIDGET_MODEL, WIDGETS, Widgets};
use super::quirks::Quirk;
use crate::simulation::config::{WorldConfig, fixed_config};
use crate::simulation::random::Random;
use crate::simulation::world::host::Behaviour;

/// The circumstances that are the same on every host.
#[derive(Debug, Clone)]
pub struct DataConfig {
    /// What each release does to the files. The others keep them as they are.
    pub conduct: BTreeMap<Digest, Conduct>,
    pub can_refuse_clients: bool,
    /// Some clients ignore the load balancer.
    pub has_direct_clients: bool,
    /// The daemons can log in to the database.
    pub has_login: bool,
    /// Clients store records in a model that exists only in memory.
    pub uses_vault: bool,
    /// The daemons can export that model.
    pub can_export: bool,
    /// They can convert the model whose format releases change.
    pub can_convert: bool,
    pub is_countable: bool,
    pub quirks: Vec<Quirk>,
    /// How long the import and the count after a start take.
    pub verification_ms: u64,
    /// The share of client writes that also add a widget.
    pub widget_percent: u64,
    /// The daemons know the route and the file of that model.
    pub counts_widgets: bool,
}

impl Default for DataConfig {
    fn default() -> Self {
        Self {
            conduct: BTreeMap::new(),
            can_refuse_clients: true,
            has_direct_clients: true,
            has_login: true,
            uses_vault: false,
            can_export: true,
            can_convert: true,
            is_countable: true,
            quirks: Vec::new(),
            verification_ms: 0,
            widget_percent: 0,
            counts_widgets: false,
        }
    }
}

impl DataConfig {
    /// Returns every possible file, with the model that the daemons attribute it to.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        FILES.into_iter().map(|(name, model)| match name {
            WIDGETS if self.counts_widgets => (name, WIDGET_MODEL),
            _ => (name, model),
        })
    }

    pub fn conduct_of(&self, binary: Digest) -> Conduct {
        self.conduct.get(&binary).copied().unwrap_or_default()
    }
}

/// Returns a cluster with two releases, either of which may fail or harm the data.
pub fn generate(random: &mut Random) -> WorldConfig {
    let mut config = fixed_config(if random.percent(30) { 1 } else { 3 });
    let mut data = DataConfig {
        conduct: BTreeMap::new(),
        can_refuse_clients: random.percent(80),
        has_direct_clients: random.percent(60),
        has_login: random.percent(85),
        uses_vault: random.percent(40),
        can_export: random.percent(80),
        can_convert: random.percent(60),
        ..DataConfig::default()
    };
    let mut format = 0;
    for release in &config.releases {
        format += u8::from(random.percent(30));
        let model = STORED_MODELS[random.between(0, 2) as usize];
        let harm = [Harm::DropsRecords, Harm::DeletesFile, Harm::CorruptsFile];
        let harm = harm[random.between(0, 2) as usize];
        let conduct = Conduct {
            format,
            harm: random.percent(35).then_some((harm, model)),
            shows_in_trials: random.percent(25),
            ..Conduct::default()
        };
        data.conduct.insert(release.sha256, conduct);
        let failures = [
            Behaviour::CrashesAtStart,
            Behaviour::DiesAfter { ms: 1_500 },
            Behaviour::DiesAfter { ms: 4_000 },
            Behaviour::WrongVersion,
        ];
        let failure = failures[random.between(0, 3) as usize];
        // A trial does not show these failures. They begin at one host, after the others are done.
        let first_host = random.between(0, config.hosts as u64 - 1) as usize;
        let entry = config.catalog.get_mut(&release.sha256);
        if let Some(entry) = entry.filter(|_| random.percent(35)) {
            entry.overrides = (first_host..config.hosts).map(|it| (it, failure)).collect();
        }
    }
    let strategy = &mut config.strategy;
    strategy.allow_downtime = config.hosts == 1;
    if random.percent(20) {
        strategy.on_node_failure = OnNodeFailure::Pause;
    }
    if random.percent(60) {
        strategy.on_quorum_loss = OnQuorumLoss::RollbackAll;
    }
    WorldConfig {
        data: Some(data),
        fault_rate: [0, 50, 100, 200][random.between(0, 3) as usize],
        faults_end_ms: random.between(30, 60) * 1_000,
        operator_intervenes: random.percent(60),
        ..config
    }
}

/// Adds the circumstances in which the protection itself could do harm.
pub fn add_hazards(config: &mut WorldConfig, random: &mut Random) {
    let Some(data) = &mut config.data else {
        return;
    };
    data.quirks
        .extend(Quirk::ALL.into_iter().filter(|_| random.percent(25)));
    if random.percent(8) {
        data.verification_ms = random.between(7_000, 25_000);
        config.strategy.deadlines.backup = Millis(data.verification_ms);
    }
    if random.percent(6) {
        // Without counts, only `--back-up-data` protects the data, and only from a new format.
        let conduct = Conduct {
            format: 1,
            ..Conduct::default()
        };
        *data = DataConfig {
            conduct: data.conduct.keys().map(|it| (*it, conduct)).collect(),
            is_countable: false,
            has_direct_clients: false,
            ..DataConfig::default()
        };
    }
    for release in &mut config.releases {
        release.back_up_data = !data.is_countable || random.percent(12);
    }
}

/// Gives the releases of some runs files that no model explains. Later releases keep each feature.
pub fn add_other_files(config: &mut WorldConfig, random: &mut Random) {
    let Some(data) = config
        .data
        .as_mut()
        .filter(|it| it.is_countable && random.percent(25))
    else {
        return;
    };
    data.widget_percent = [0, 10, 100][random.between(0, 2) as usize];
    let (mut has_log, mut has_widgets) = (false, false);
    let releases = config.releases.iter().map(|it| it.sha256);
    for binary in [config.initial_binary].into_iter().chain(releases) {
        let conduct = data.conduct.entry(binary).or_default();
        let percent = if binary == config.initial_binary {
            25
        } else {
            60
        };
        has_log |= random.percent(percent);
        conduct.has_log = has_log;
        if has_widgets && random.percent(30) {
            let harms = [
                Widgets::EmptiedAtStop,
                Widgets::DeletedAtStart,
                Widgets::EmptiedLive,
            ];
            conduct.widgets = harms[random.between(0, 2) as usize];
        } else if has_widgets || random.percent(percent) {
            (has_widgets, conduct.widgets) = (true, Widgets::Kept);
        }
    }
}
