//! Tests that scripts give the same results on every platform, and that these match plain Lua on Linux x86-64.

use super::*;

/// The script whose results `self_test_hash` hashes. Each of its cases is a line that ends in ` --> ` and the expected
/// text.
const KNOWN: &str = include_str!("../known.lua");

/// Runs a script under both ways of measuring its work, which rewrite its source differently: the usual pass, which
/// estimates the work, and the exact pass. Returns the answer, which must be the same in both.
fn in_both_passes(script: &str) -> Answer {
    let mut replica = Replica::new(Mode::Strong);
    let answer = replica.eval(script);
    // A long string of zero bytes is slow to compare, which forces the exact pass.
    assert_eq!(replica.eval(&format!("local _ = ('\\0'):rep(2e5) {script}")), answer, "{script}");
    answer
}

#[test]
fn known_answer_script_matches() {
    let Answer::Bulk(text) = in_both_passes(KNOWN) else { panic!("{:?}", in_both_passes(KNOWN)) };
    let cases: Vec<_> = KNOWN.lines().filter_map(|line| line.split_once(" --> ")).collect();
    let actual: Vec<_> = str::from_utf8(&text).expect("text").lines().collect();
    let wrong: Vec<_> =
        cases.iter().zip(&actual).filter(|((_, expected), actual)| expected != *actual).collect();
    assert!(wrong.is_empty() && actual.len() == cases.len(), "{wrong:#?}");
}

/// Strong mode refuses scripts that may write while members have different fingerprints, so this number must never
/// change. After a release, change the sandbox only at a new wire level.
#[test]
fn fingerprint_is_equal_on_all_platforms() {
    assert_eq!(self_test_hash(), 10_858_146_644_534_677_289);
}

#[test]
fn powers_of_ten_equal_their_constants() {
    let script =
        "for n = -200, 200 do if 10 ^ n ~= tonumber('1e' .. n) then return n end end return 'all'";
    assert_eq!(in_both_passes(script), Answer::bulk("all"));
}

/// `0 / 0` has a sign that depends on the processor. Raised as an error, a NaN of either sign must print as `nan`.
#[test]
fn a_nan_that_is_raised_has_no_sign() {
    for nan in ["0 / 0", "-(0 / 0)"] {
        for (call, text) in
            [("assert, false, NAN", "nan"), ("function() error(NAN) end", "user_script:1: nan")]
        {
            let script = format!("return (select(2, pcall({})))", call.replace("NAN", nan));
            assert_eq!(in_both_passes(&script), Answer::bulk(text), "{script}");
        }
    }
}

#[test]
fn an_operator_reports_its_error_at_the_line_of_the_script() {
    let mut replica = Replica::new(Mode::Strong);
    for operation in ["a % 2", "2 ^ a", "'1' % a"] {
        let script = format!("local a\nreturn {operation}");
        replica
            .assert_fails(&script, "user_script:2: attempt to perform arithmetic on a nil value");
    }
    replica.assert_fails(
        "local a\nreturn 'x' .. a",
        "user_script:2: attempt to concatenate local 'a'",
    );
}

/// Compares the portable functions with C's, which wire level 21 (`LEVEL_FIRST`) still calls. C's are the reference
/// only on this platform.
#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
mod against_the_c_library {
    use super::*;

    /// Asserts that an expression fails at both the first and the latest wire level, or returns the same values at
    /// both. It may use the variables `a`, `b` and `t`, and `...`. Numbers are compared to 13 digits, and NaNs without
    /// their sign.
    fn assert_same(expression: &str) {
        let script = format!(
            "local a, b, t = 7, -2.5, setmetatable({{3}}, {{__mod = function() return 1 end, __pow = function() return 2 end}}) \
             local all = {{pcall(function(...) return {expression} end, 4)}} \
             for at, it in ipairs(all) do \
               all[at] = it ~= it and 'nan' or type(it) == 'number' and ('%.13g'):format(it) or type(it) == 'string' and it:gsub('%-nan', 'nan') or type(it) \
             end \
             return pcall(function(...) return {expression} end, 4) and all"
        );
        assert_eq!(
            in_both_passes(&script),
            Replica::at_level(LEVEL_FIRST).eval(&script),
            "{expression}"
        );
    }

    /// Generates numbers as Lua source text.
    fn lua_number() -> impl Strategy<Value = String> {
        let edges = "0 -1 255 0.5 2.5 -1.5 1e14 1e15 2147483648 9223372036854775808 1e19 1e20 -1e20 1/0 -1/0 '12'";
        let edges: Vec<_> = edges.split(' ').map(str::to_owned).collect();
        prop_oneof![
            prop::sample::select(edges),
            (-9..9_i32).prop_map(|number| number.to_string()),
            // Numbers close to a rounding tie in some digit.
            (1..999_999, 0..12).prop_map(|(digits, shift)| format!("{digits}5e-{shift}")),
            (-1e6..1e6_f64).prop_map(|number| format!("{number:e}")),
            prop::num::f64::NORMAL.prop_map(|number| format!("{number:e}")),
        ]
    }

    #[test]
    fn rounding_near_ties_matches_c() {
        assert_same("('%.3e %g %#.0e %G'):format(17665e-7, 4543465e-9, 25, 1e-10)");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(120) })]

        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn number_formatting_matches_c(
            shape in r"[-+ #0]{0,3}([1-9][0-9]?)?(\.[0-9]{0,2})?[cdiouxXeEfgGsq]",
            number in lua_number(),
        ) {
            assert_same(&format!("('<%{shape}%%>'):format({number})"));
        }

        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn string_functions_match_c(
            text in r"([ a-cZ%09.+xs-]|\\0|\\n|0x|ffffffff){0,6}",
            one in lua_number(),
            other in lua_number(),
            base in prop::sample::select(vec![1, 2, 10, 16, 36]),
        ) {
            // `X` and `Y` stand for the two numbers, and `s` is the text.
            for call in [
                "s:format(s, X), s:upper(), s:lower(), s:reverse(), s:len()",
                "('%q|%5s|%-5.2s|%s'):format(s, s, s, s:rep(60))",
                "s:sub(X, Y), s:byte(X), string.char(s:byte(X, Y))",
                "string.char(X, 97)",
                "table.concat({s, X, 1}, s), table.concat({1, 2, 3}, X, 2)",
                "table.concat({[0] = s, 1, 2}, '', X, Y)",
                "select(X, 1, 2, 3)",
                "math.ldexp(X, Y), math.fmod(X, Y), math.sqrt(X), math.modf(X)",
                "math.frexp(X)",
            ] {
                let call = call.replace('X', &one).replace('Y', &other);
                assert_same(&format!("(function(s) return {call} end)('{text}')"));
            }
            assert_same(&format!("tonumber('{text}', {base})"));
        }

        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn operators_keep_their_precedence(
            expression in r"((- |- - |not )?(a|b|2|3|'5'|#t|t|t\[1\]|\.\.\.|\(a % 4\)) (\+|-|\*|/|%|%|\^|\.\.|and|<) ){1,5}[a2]",
        ) {
            assert_same(&expression);
        }
    }
}
