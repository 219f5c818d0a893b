//! Seeded property tests: a short fuzz run, and generated inputs whose results are known.

use super::*;
use crate::fuzz::attempt;
use crate::fuzz::breed::breed;
use crate::sim::dice::Seeded;

fn generators() -> impl Iterator<Item = Seeded> {
    (0..300).map(Seeded::new)
}

fn pick<T: Copy>(dice: &mut Seeded, choices: &[T]) -> T {
    choices[dice.index(choices.len())]
}

#[test]
fn seeds_are_accepted_and_their_mutations_violate_no_property() {
    let seeds = seeds();
    for seed in &seeds {
        assert_eq!(attempt(seed), Ok(Fate::Taken), "{}", seed.to_line());
        assert_eq!(Input::of_line(&seed.to_line()).as_ref(), Some(seed));
    }
    let mut dice = Seeded::new(1);
    for _ in 0..5000 {
        let input = breed(&mut dice, &seeds).expect("an input");
        assert_eq!(attempt(&input).err(), None, "{}", input.to_line());
    }
}

#[test]
fn redundant_components_do_not_change_a_path() {
    for mut dice in generators() {
        let mut text = pick(&mut dice, &["", "/", "../", "/../../"]).to_owned();
        let mut names = Vec::new();
        for _ in 0..dice.index(6) {
            let name = pick(&mut dice, &["a", "...", "..b", ".c", "d e", "é"]);
            names.push(name);
            text.push_str(name);
            text.push_str(pick(&mut dice, &["/", "//", "/./", "/x/../", "/x/y/.././../"]));
        }
        assert_eq!(normalize_path(&text), format!("/{}", names.join("/")), "{text}");
    }
}

#[test]
fn a_platform_is_valid_only_if_all_its_parts_are() {
    let systems = [("", true), ("linux/", true), ("windows/", false), ("/", false)];
    let names = [
        ("x86_64", Some("amd64")),
        ("aarch64", Some("arm64")),
        ("arm", Some("arm")),
        ("z80", None),
    ];
    let variants = [("", true), ("/v8.2", true), ("/v7/x", false), ("/v0123456789abcdef", false)];
    for mut dice in generators() {
        let (system, valid_system) = pick(&mut dice, &systems);
        let (name, expected) = pick(&mut dice, &names);
        let (variant, valid_variant) = pick(&mut dice, &variants);
        let text = format!("{system}{name}{variant}");
        assert_eq!(
            architecture_of(&text),
            expected.filter(|_| valid_system && valid_variant),
            "{text}"
        );
    }
}

/// A cron field and the values that it selects.
fn cron_field(dice: &mut Seeded, low: u64, high: u64) -> (String, Vec<u64>) {
    let (first, step) = (dice.range(low, high - 2), 2 + dice.index(4));
    let last = first + 2;
    match dice.index(4) {
        0 => ("*".to_owned(), (low..=high).collect()),
        1 => (format!("*/{step}"), (low..=high).step_by(step).collect()),
        2 => (format!("{first}-{last}"), (first..=last).collect()),
        _ => (format!("{first},{last}"), vec![first, last]),
    }
}

#[test]
fn cron_day_fields_combine_as_in_vixie_cron() {
    // January 2027 starts on a Friday.
    let midnight = |day: u64| WallTime(1_798_761_600_000 + (day - 1) * 86_400_000);
    for mut dice in generators() {
        let (day_field, days) = cron_field(&mut dice, 1, 31);
        let (weekday_field, weekdays) = cron_field(&mut dice, 0, 6);
        let needs_both = day_field.starts_with('*') || weekday_field.starts_with('*');
        let today = dice.range(1, 20);
        let expected = (today + 1..=31).find(|day| {
            let (by_day, by_weekday) = (days.contains(day), weekdays.contains(&((*day + 4) % 7)));
            if needs_both { by_day && by_weekday } else { by_day || by_weekday }
        });
        let schedule = Schedule::new(format!("0 0 {day_field} * {weekday_field}"), None);
        let next = schedule.next(midnight(today)).filter(|due| *due <= midnight(31));
        assert_eq!(next, expected.map(midnight), "{} after day {today}", schedule.cron);
    }
}

#[test]
fn multiport_matches_exactly_the_listed_ports() {
    for mut dice in generators() {
        let mut ranges = Vec::new();
        for _ in 0..dice.index(8) {
            let first = dice.index(50) as u16;
            ranges.push((first, first + dice.index(4) as u16));
        }
        let inverted = dice.chance(500);
        let info = multiport(&ranges, u8::from(inverted));
        for port in 0..60 {
            let listed = ranges.iter().any(|&(first, last)| (first..=last).contains(&port));
            let result = xtables_matches("multiport", &info, port);
            assert_eq!(result, Some(listed != inverted), "{port} in {ranges:?}");
        }
    }
}

#[test]
fn dnsmasq_yields_its_general_servers_in_order() {
    let forms = [
        ("server=IP\n", true),
        (" server = IP#53 # office\r\n", true),
        ("resolv-file=IP\n", true),
        ("server=IP#5353\n", false),
        ("server=/corp/IP\n", false),
        ("#server=IP\n", false),
        ("listen-address=IP\n", false),
    ];
    for mut dice in generators() {
        let (mut config, mut expected) = (String::new(), Vec::new());
        for host in 1..dice.index(10) {
            let address = format!("{}{host}", pick(&mut dice, &["192.0.2.", "2001:db8::"]));
            let (form, is_used) = pick(&mut dice, &forms);
            config.push_str(&form.replace("IP", &address));
            expected.extend(is_used.then(|| format!("nameserver {address}\n")));
        }
        let servers = dnsmasq_servers(&config, |file| format!("nameserver {file}"));
        assert_eq!(servers, expected.concat(), "{config}");
    }
}
